// Opens TLS to a config server, and verifies it before sending anything. The chain must end in the
// context's CA, and the SPIFFE ID must be the config server's, because every agent has a
// certificate from the same CA. Trust starts with the trust anchor's SHA-256.
import { connect, type TLSSocket } from "node:tls";
import { parseSpiffeId, SYSTEM_NAMESPACE } from "#agent/api/schema/spiffe.ts";
import {
  claimedAnchors,
  isEndorsed,
  sha256OfAnchor,
  splitAnchors,
} from "#agent/io/trust-anchor.ts";
import { readPeerChain } from "#agent/pki/pem.ts";
import { fetchSuccessor } from "#agent/pki/root-succession.ts";
import { CommandFailure, usage } from "#cli/base/failure.ts";
import { dialDirectOrProxy } from "./server-route.ts";

export const CONNECT_TIMEOUT_MS = 10_000;

export function parseServerUrl(text: string): URL {
  const url = URL.canParse(text) ? new URL(text) : undefined;
  if (url === undefined || url.protocol !== "https:")
    throw usage(`${JSON.stringify(text)} is not an https URL`, "write it as https://HOST:15010");
  // The parser drops the port 443.
  if (url.port === "" && !/:0*443(?:[/?#]|$)/.test(text)) url.port = "15010";
  return url;
}

/** The inverse of parseServerUrl(). */
export const serverUrlText = ({ hostname, port }: URL): string =>
  `https://${hostname}:${port || 443}`;

/** The peer is not the config server of this CA. No secret was sent to it. */
export class ServerNotTrusted extends CommandFailure {
  readonly why: string;
  /** The certificate's validity period, if this host's time is outside it. */
  readonly validMs: readonly [from: number, to: number] | undefined;

  constructor(url: URL, why: string, validMs?: readonly [from: number, to: number]) {
    const [from, to] = validMs?.map((ms) => new Date(ms).toISOString()) ?? [];
    if (from === undefined)
      super(
        `${url.host} is not the config server this context trusts: ${why}`,
        "if the mesh has a new CA, run `meshctl auth login` with its --ca-sha256 again",
      );
    else
      super(
        `it is ${new Date().toISOString()} by this host's clock, and the certificate of ${url.host} is valid from ${from} to ${to}`,
        "set this host's clock (timedatectl set-ntp true); if it is right, look at the server's",
      );
    this.why = why;
    this.validMs = validMs;
  }
}

export class ServerUnreachable extends CommandFailure {
  constructor(url: URL, why: string) {
    super(
      `cannot reach the config server at ${url.host}: ${why}`,
      "on the server's machine, check `systemctl status ironmesh-server` and the firewall",
    );
  }
}

export interface DialOptions {
  /** For an operator's commands. A host's commands connect directly, as its agent does. */
  readonly mayUseProxy?: true;
  /** Default CONNECT_TIMEOUT_MS. */
  readonly timeoutMs?: number | undefined;
  /** The host's own certificate in PEM, for host-only endpoints. */
  readonly own?: { readonly cert: string; readonly key: string } | undefined;
  /** Called with the PEM root that a planned rotation has put in place of the given one. */
  onNewRoot?(caPem: string): void;
}

const UNKNOWN_ROOT = /^UNABLE_TO_|SELF_SIGNED|SIGNATURE/;
const NOT_ENDORSED = "another CA under the mesh's root issued its certificate";
const OUT_OF_TIME = ["CERT_HAS_EXPIRED", "CERT_NOT_YET_VALID"];

/**
 * Connects and verifies that the peer is the config server of this CA, or of its successor. Throws
 * ServerNotTrusted otherwise.
 */
export async function dialServer(
  url: URL,
  caPem: string,
  options: DialOptions = {},
): Promise<TLSSocket> {
  try {
    return await dialUnder(url, caPem, options);
  } catch (error) {
    if (!(error instanceof ServerNotTrusted) || !UNKNOWN_ROOT.test(error.why)) throw error;
    const hashes = splitAnchors(caPem).flatMap((pem) => sha256OfAnchor(pem) ?? []);
    const successor = await plannedSuccessor(url, hashes);
    if (successor === undefined) throw error;
    const socket = await dialUnder(url, successor, options);
    options.onNewRoot?.(successor);
    return socket;
  }
}

/** Throws after a compromise, because the thief could name a successor too. */
async function plannedSuccessor(url: URL, hashes: readonly string[]): Promise<string | undefined> {
  const socket = await dialDirectOrProxy(url, CONNECT_TIMEOUT_MS).catch(() => undefined);
  const successor = await fetchSuccessor(url, hashes, Date.now(), socket);
  if (successor?.isCompromised)
    throw new ServerNotTrusted(url, "the mesh has replaced a compromised root");
  return successor?.successorPem;
}

async function dialUnder(url: URL, caPem: string, options: DialOptions): Promise<TLSSocket> {
  const socket = await handshake(url, caPem, options);
  const certificate = socket.getPeerCertificate();
  const refuse = (why: string): never => {
    const { valid_from: from, valid_to: to } = certificate;
    socket.destroy();
    const isLate = OUT_OF_TIME.includes(why);
    throw new ServerNotTrusted(url, why, isLate ? [Date.parse(from), Date.parse(to)] : undefined);
  };
  // A certificate with a SPIFFE ID and no DNS name always gives the ALTNAME error. The chain is
  // valid in that case.
  const error = String(socket.authorizationError ?? "");
  if (!socket.authorized && error !== "ERR_TLS_CERT_ALTNAME_INVALID") return refuse(error);
  const names = certificate.subjectaltname ?? "";
  const uris = names.split(", ").filter((name) => name.startsWith("URI:"));
  const id = parseSpiffeId((uris[0] ?? "").slice(4));
  if (uris.length !== 1 || !id.ok) return refuse("its certificate holds no SPIFFE ID");
  if (id.value.namespace !== SYSTEM_NAMESPACE || id.value.serviceAccount !== "config-server")
    return refuse(`it is ${id.value.namespace}/${id.value.serviceAccount}`);
  if (!isEndorsed(certificate.raw, splitAnchors(caPem))) return refuse(NOT_ENDORSED);
  return socket;
}

/**
 * Returns the server's trust anchor (PEM) if it has the given SHA-256 or is that anchor's
 * successor, and throws otherwise. No secret is sent.
 */
export async function fetchRoot(url: URL, caSha256: string): Promise<string> {
  const socket = await handshake(url, undefined, { mayUseProxy: true });
  try {
    for (const anchor of claimedAnchors(readPeerChain(socket)))
      if (sha256OfAnchor(anchor) === caSha256) return anchor;
  } finally {
    socket.destroy();
  }
  const successor = await plannedSuccessor(url, [caSha256]);
  if (successor !== undefined) return successor;
  throw new CommandFailure(
    `${url.host} shows no certificate with SHA-256 ${caSha256}: it is not the server you mean, or the hash is wrong`,
    "compare the hash with the one the server prints when it starts; do not go on before they are equal",
  );
}

async function handshake(
  url: URL,
  caPem: string | undefined,
  { timeoutMs = CONNECT_TIMEOUT_MS, own, mayUseProxy }: DialOptions,
): Promise<TLSSocket> {
  const opened =
    mayUseProxy &&
    (await dialDirectOrProxy(url, timeoutMs).catch((cause: Error) => {
      throw new ServerUnreachable(url, cause.message);
    }));
  return new Promise((resolve, reject) => {
    const host = url.hostname.replace(/^\[|\]$/g, "");
    const fail = (why: string): void => {
      socket.destroy();
      reject(new ServerUnreachable(url, why));
    };
    const timer = setTimeout(() => fail(`no TLS handshake within ${timeoutMs} ms`), timeoutMs);
    const socket = connect(
      {
        host,
        port: Number(url.port || 443),
        minVersion: "TLSv1.3",
        ca: caPem === undefined ? [] : [caPem],
        ...own,
        ...(opened && { socket: opened }),
        // dialServer() does the checks. The default check would reject a SPIFFE certificate, which
        // has no host name.
        rejectUnauthorized: false,
      },
      () => {
        clearTimeout(timer);
        socket.off("error", onError);
        resolve(socket);
      },
    );
    const onError = (error: Error): void => {
      clearTimeout(timer);
      fail(error.message);
    };
    socket.on("error", onError);
  });
}
