// Selects a forward proxy from HTTPS_PROXY, HTTP_PROXY and NO_PROXY, by the rules of Go's
// golang.org/x/net/http/httpproxy. Its npm counterpart, proxy-from-env, matches no CIDR.
import { parseIpv4, parseIpv6 } from "#agent/base/net/ip-text.ts";

export interface Destination {
  /** A name in lower case, or an IP address without brackets. */
  readonly host: string;
  readonly port: number;
  readonly isTls: boolean;
}

export interface ForwardProxy extends Destination {
  /** The variable and the address, without credentials: the only part that may be logged. */
  readonly label: string;
  /** Proxy-Authorization, if the URL has credentials. */
  readonly headers: Readonly<Record<string, string>>;
}

/** A proxy would take the first five for its own machine, and cannot reach the mesh's services. */
const ALWAYS_DIRECT =
  "localhost,127.0.0.0/8,::1,0.0.0.0,::,.svc.cluster.local,240.240.0.0/16,2001:2::/48";

/** True for the variables that can hold a proxy's password. */
export const isProxyVariable = (name: string): boolean => /_proxy$/i.test(name);

/** Undefined: connect directly. Throws if the variable is invalid, without quoting it. */
export function proxyFor(
  destination: Destination,
  env: Readonly<Record<string, string | undefined>> = process.env,
): ForwardProxy | undefined {
  const read = (name: string): string => env[name] || env[name.toLowerCase()] || "";
  const variable = destination.isTls ? "HTTPS_PROXY" : "HTTP_PROXY";
  if (read(variable) === "") return undefined;
  const exceptions = `${ALWAYS_DIRECT},${read("NO_PROXY")}`.toLowerCase().split(",");
  if (exceptions.some((entry) => matches(entry.trim(), destination))) return undefined;
  return readProxyUrl(variable, read(variable));
}

/** For an http or https URL. */
export function destinationOf({ protocol, hostname, port }: URL): Destination {
  const isTls = protocol === "https:";
  return {
    host: hostname.replace(/^\[|\]$/g, ""),
    port: Number(port || (isTls ? 443 : 80)),
    isTls,
  };
}

export const authorityOf = ({ host, port }: Destination): string =>
  `${host.includes(":") ? `[${host}]` : host}:${port}`;

function readProxyUrl(variable: string, text: string): ForwardProxy {
  const url = URL.parse(text.includes("://") ? text : `http://${text}`);
  // After an unescaped "/", "?" or "#" in the password, the credentials would pass for the address.
  if (
    url === null ||
    !/^https?:$/.test(url.protocol) ||
    url.pathname + url.search + url.hash !== "/"
  )
    throw new Error(
      `${variable} is invalid: write http[s]://[USER:PASSWORD@]HOST:PORT, and percent-encode the password. SOCKS is not supported`,
    );
  const login = `${url.username}:${url.password}`.replace(/%([0-9a-f]{2})/gi, (_, hex) =>
    String.fromCharCode(Number.parseInt(hex, 16)),
  );
  return {
    ...destinationOf(url),
    label: `the proxy ${url.host} (${variable})`,
    headers: login === ":" ? {} : { "proxy-authorization": `Basic ${btoa(login)}` },
  };
}

/** Names are not resolved, so an address or a CIDR matches only a URL that has an address. */
function matches(entry: string, { host, port }: Destination): boolean {
  if (entry === "*") return true;
  const address = bitsOf(host);
  const [, network, length] = /^(.+)\/(\d+)$/.exec(entry) ?? [];
  if (network !== undefined) {
    const bits = bitsOf(network) ?? "";
    const isComparable = bits.length === address?.length && Number(length) <= bits.length;
    return isComparable && address.startsWith(bits.slice(0, Number(length)));
  }
  const [, name = entry, onlyPort] =
    /^\[(.+)\]:(\d+)$/.exec(entry) ?? /^([^:]+):(\d+)$/.exec(entry) ?? [];
  if (name === "" || (onlyPort !== undefined && Number(onlyPort) !== port)) return false;
  if (address !== undefined) return address === bitsOf(name);
  const [domain, own] = [name.replace(/^\*(?=\.)|\.$/g, ""), host.replace(/\.$/, "")];
  return domain.startsWith(".") ? own.endsWith(domain) : `.${own}`.endsWith(`.${domain}`);
}

/** An IP address in binary digits. An IPv4-mapped address counts as IPv4. */
function bitsOf(text: string): string | undefined {
  const [parts, width] = text.includes(":") ? [parseIpv6(text), 16] : [parseIpv4(text), 8];
  const bits = parts?.map((part) => part.toString(2).padStart(width, "0")).join("");
  return bits?.replace(/^0{80}1{16}/, "");
}
