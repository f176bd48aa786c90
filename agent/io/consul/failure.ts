// Names the cause of a failed request to Consul, and the operator's next action. The TLS codes are
// those of Bun and Deno, and the texts those of Consul 1.7 to 1.14.
import { X509Certificate } from "node:crypto";
import { codeOf, messageOf } from "#agent/base/errors.ts";
import { HttpError } from "#agent/io/http-client.ts";
import type { SettingNames } from "./access.ts";

/**
 * A failed Consul request, of one of these kinds:
 * - `unreachable`: no response, or the server has no leader. The request may still have taken
 *   effect.
 * - `refused`: TLS, the ACLs or unusable credentials stopped it. It had no effect.
 * - `unexpected`: a response that a supported Consul does not send.
 */
export class ConsulFailure extends Error {
  readonly is: "unreachable" | "refused" | "unexpected";
  /** A hint for the operator. */
  readonly hint: string;
  /** Consul responded, so other requests may still succeed. */
  readonly hasResponse: boolean;

  constructor(is: ConsulFailure["is"], message: string, hint: string, hasResponse = true) {
    super(message);
    this.is = is;
    this.hint = hint;
    this.hasResponse = hasResponse;
  }
}

/** The settings with which a request was sent. */
export interface Attempt {
  readonly url: string;
  readonly names: SettingNames;
  readonly token: string | undefined;
  /** The client certificate, in PEM. */
  readonly cert: string | undefined;
}

type Diagnosis = readonly [problem: string, hint: string];

const QUOTE_CHARS_MAX = 300;
const UNAFFECTED = "the mesh's traffic is unaffected";

export const unexpectedResponse = (url: string, what: string): ConsulFailure =>
  new ConsulFailure(
    "unexpected",
    `Consul at ${url} responded ${what}`,
    "check that this address is Consul's HTTP API, and see Consul's log",
  );

/** For a rejection of httpRequest(). */
export function connectionFailure(error: unknown, attempt: Attempt): ConsulFailure {
  const { url, names } = attempt;
  if (codeOf(error) === "too_large") return unexpectedResponse(url, `with a ${messageOf(error)}`);
  const code = (error instanceof HttpError && codeOf(error.cause)) || "";
  const reason = printable(messageOf(error));
  const tls = diagnoseTls(code, reason, attempt);
  if (tls !== undefined)
    return new ConsulFailure("refused", `Consul at ${url} ${tls[0]}`, tls[1], false);
  // In TLS 1.3 a client sends before the server has verified it, so a reset can overtake the alert.
  const mayBeRejection = url.startsWith("https:") && /^(?:ECONNRESET|EPIPE)$/.test(code);
  const hint = mayBeRejection
    ? `check that Consul runs, and that it accepts the certificate of ${names.certFile}`
    : `check ${names.url}, that Consul runs, and that this user and machine can reach it`;
  const message = `Consul at ${url} cannot be reached or has no leader (${code || reason})`;
  return new ConsulFailure("unreachable", message, `${hint}; ${UNAFFECTED}`, false);
}

function diagnoseTls(code: string, reason: string, attempt: Attempt): Diagnosis | undefined {
  const { names } = attempt;
  if (/ALERT_.*(?:CERTIFICATE|UNKNOWN_CA)/.test(code)) return diagnoseClientCertificate(attempt);
  if (code === "ERR_TLS_CERT_ALTNAME_INVALID")
    return [
      `has a certificate for another name (${reason})`,
      `set ${names.serverName} to one of its names, such as server.dc1.consul or localhost`,
    ];
  if (code === "CERT_HAS_EXPIRED" || code === "CERT_NOT_YET_VALID")
    return [
      `has a certificate that has expired or is not valid yet (${code})`,
      "renew Consul's certificate, or correct this machine's clock",
    ];
  // Deno reports an expired certificate with one of these codes too.
  if (/CERT|^UNABLE_TO_|^INVALID_(?:CA|PURPOSE)$/.test(code))
    return [
      `has a certificate that is not trusted (${code})`,
      `set ${names.caFile} to the CA that signed it, and check its dates and its usage serverAuth`,
    ];
  if (code === "ERR_SSL_WRONG_VERSION_NUMBER")
    return ["does not use TLS on this port", `set ${names.url} to its HTTPS port, usually 8501`];
  if (/ALERT_(?:HANDSHAKE_FAILURE|PROTOCOL_VERSION)/.test(code))
    return [
      `rejects the TLS handshake (${code})`,
      `check its tls_min_version and tls_cipher_suites, and whether it needs ${names.certFile}`,
    ];
  return undefined;
}

/** Older Consuls send the alert `bad_certificate` for all of these causes. */
function diagnoseClientCertificate({ cert, names }: Attempt): Diagnosis {
  if (cert === undefined)
    return [
      "requires a client certificate (verify_incoming)",
      `set ${names.certFile} and ${names.keyFile}; \`consul tls cert create -client\` creates both`,
    ];
  const { validFrom, validTo, issuer } = new X509Certificate(cert);
  const rejects = "rejects the client certificate";
  if (Date.parse(validTo) < Date.now())
    return [`${rejects}, which expired on ${validTo}`, `renew the file of ${names.certFile}`];
  if (Date.parse(validFrom) > Date.now())
    return [`${rejects}, which is not valid before ${validFrom}`, "correct the issuer's clock"];
  return [
    `${rejects} from the issuer ${printable(issuer)}`,
    `${names.certFile} needs a certificate from a CA in Consul's ca_file, with its intermediates and the usage clientAuth`,
  ];
}

/** A request's purpose, for messages. */
export interface Purpose {
  /** Follows "refuses to". */
  readonly action: string;
  /** The hint if the ACLs deny it. */
  readonly whenDenied: string;
}

/** Consul reports a denial with 403, in a transaction with 409, and on some paths with 500. */
export const isDenial = (text: string): boolean => /Permission denied/i.test(text);

/** For a response with a status that the caller does not accept. */
export function responseFailure(
  { status, text, attempt }: { status: number; text: string; attempt: Attempt },
  { action, whenDenied }: Purpose,
): ConsulFailure {
  const { url, names, token } = attempt;
  const quote = printable(`${status} ${token ? text.replaceAll(token, "TOKEN") : text}`);
  const refused = (why: string, hint: string) =>
    new ConsulFailure("refused", `Consul at ${url} refuses to ${action}: ${why}`, hint);
  if (status === 400 && text.includes("HTTPS"))
    return refused("this port uses TLS", `begin ${names.url} with https://`);
  if (text.includes("ACL not found"))
    return refused(
      "the token is unknown, deleted or expired",
      `set ${names.tokenFile} to the SecretID of a current token, not its AccessorID`,
    );
  if (isDenial(text))
    return token === undefined
      ? refused("it has ACLs, and no token is set", `set ${names.tokenFile}; ${whenDenied}`)
      : refused(`the token lacks permission (${quote})`, whenDenied);
  if (status === 401) return refused("401", "if a proxy asks for a login, set CONSUL_HTTP_AUTH");
  if (status === 403)
    return refused(quote, "check allow_write_http_from and block_endpoints in its http_config");
  if (status < 500 && status !== 429)
    return unexpectedResponse(url, `${quote} for the request to ${action}`);
  return new ConsulFailure(
    "unreachable",
    `Consul at ${url} ${status === 429 ? "limits this client" : "cannot be reached or has no leader"} (it responded ${quote})`,
    `see Consul's log; ${UNAFFECTED}`,
  );
}

const printable = (text: string): string =>
  text
    .slice(0, QUOTE_CHARS_MAX)
    .replace(/[^\x21-\x7e]+/g, " ")
    .trim();
