// The names and addresses at which hosts reach this server. If none are advertised, the machine's
// own are used, which may appear only after startup.
import { isIP } from "node:net";
import { hostname } from "node:os";

export interface CertificateNames {
  readonly dns: readonly string[];
  readonly ips: readonly string[];
}

/**
 * A machine with many containers has hundreds of addresses, and each join token includes this list.
 */
const OWN_ADDRESSES_MAX = 8;

export class ServerNames {
  readonly #advertised: readonly string[];
  readonly #ownAddresses: () => readonly string[];
  #certified = "";

  constructor(advertised: readonly string[], ownAddresses: () => readonly string[]) {
    this.#advertised = advertised;
    this.#ownAddresses = ownAddresses;
  }

  get #now(): readonly string[] {
    if (this.#advertised.length > 0) return this.#advertised;
    const own = this.#ownAddresses().slice(0, OWN_ADDRESSES_MAX);
    return own.length > 0 ? own : [hostname()];
  }

  /** The server's URLs; at least one. */
  urls(port: number): readonly string[] {
    return this.#now.map((name) => urlOf(name, port));
  }

  /**
   * Returns the names for the next certificate, and records them. Loopback names are always
   * included, for the CLI on the server itself.
   */
  certify(): CertificateNames {
    const names = this.#now;
    this.#certified = names.join();
    const all = [
      ...new Set([
        ...["localhost", "127.0.0.1", "::1"],
        ...names.map((name) => splitAdvertised(name).host),
      ]),
    ];
    return { dns: all.filter((h) => isIP(h) === 0), ips: all.filter((h) => isIP(h) !== 0) };
  }

  /** True if the current names differ from the last certificate's. */
  get haveChanged(): boolean {
    return this.#now.join() !== this.#certified;
  }
}

/** Whether the text is an IP address or a DNS name. */
export const isHost = (text: string): boolean =>
  isIP(text) !== 0 || (text.length <= 253 && /^[\w-]{1,63}(?:\.[\w-]{1,63})*\.?$/.test(text));

/** Throws unless the text is HOST, HOST:PORT, ADDRESS, ADDRESS:PORT, [ADDRESS6]:PORT or a bare IPv6 address; https:// may stand before it. */
export function splitAdvertised(advertised: string): { host: string; port: number | undefined } {
  const text = advertised.replace(/^https:\/\//, "").replace(/\/$/, "");
  if (isIP(text) === 6) return { host: text, port: undefined };
  const [, host6, host, port] = /^(?:\[([^\]]+)\]|([^:]+))(?::(\d{1,5}))?$/.exec(text) ?? [];
  const name = host6 ?? host;
  const isPort = port === undefined || (Number(port) >= 1 && Number(port) <= 65_535);
  if (name === undefined || !isHost(name) || !isPort)
    throw new Error(`--advertise ${advertised}: write a name or an address, optionally with :PORT`);
  return { host: name, port: port === undefined ? undefined : Number(port) };
}

export function urlOf(advertised: string, listenPort: number): string {
  const { host, port = listenPort } = splitAdvertised(advertised);
  return `https://${isIP(host) === 6 ? `[${host}]` : host}:${port}`;
}
