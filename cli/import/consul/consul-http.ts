// A read-only client for Consul's HTTP API, configured by the environment variables of the `consul`
// command (https://developer.hashicorp.com/consul/commands#environment-variables). Tokens appear in
// no message, and redirects are not followed.
import { readdirSync } from "node:fs";
import { join } from "node:path";
import { messageOf } from "../../../agent/base/errors.ts";
import {
  type ClientTls,
  type HttpPeer,
  httpRequest,
  targetOf,
} from "../../../agent/io/http-client.ts";
import { CommandFailure, usage } from "../../base/failure.ts";
import { INPUT_BYTES_MAX, readBounded } from "./input.ts";

/** A server without a leader responds only after 7 s. */
const RESPONSE_TIMEOUT_MS = 30_000;

type Environment = Readonly<Record<string, string | undefined>>;

export interface ConsulResponse {
  readonly status: number;
  readonly text: string;
  /** ACLs removed results. Consul reports this since 1.11, and only to a request with a token. */
  readonly isFiltered: boolean;
}

export class ConsulHttp {
  /** Contains no secret, so it is safe to print. */
  readonly address: string;
  readonly hasToken: boolean;
  readonly #peer: HttpPeer;
  readonly #headers: Readonly<Record<string, string>>;

  constructor(env: Environment) {
    const given = env["CONSUL_HTTP_ADDR"] || "127.0.0.1:8500";
    const isUnix = given.startsWith("unix://");
    const url = isUnix ? undefined : urlOf(given);
    const isTlsForced = /^(?:1|t|true)$/i.test(env["CONSUL_HTTP_SSL"] ?? "");
    const isTls = url !== undefined && (url.protocol === "https:" || isTlsForced);
    this.address = url === undefined ? given : `${isTls ? "https" : "http"}://${url.host}`;
    const token = tokenOf(env);
    this.hasToken = token !== "";
    const login = Buffer.from(env["CONSUL_HTTP_AUTH"] ?? "").toString("base64");
    this.#peer =
      url === undefined
        ? { socketPath: given.slice("unix://".length) }
        : {
            host: targetOf(url).peer.host,
            port: portOf(url, given, isTls),
            tls: isTls ? tlsOf(env) : undefined,
          };
    this.#headers = {
      ...(token === "" ? {} : { "x-consul-token": token }),
      ...(login === "" ? {} : { authorization: `Basic ${login}` }),
    };
  }

  /** Resolves for every status. Rejects with a CommandFailure if no complete response arrives. */
  async get(path: string): Promise<ConsulResponse> {
    try {
      const { status, headers, body } = await httpRequest(
        { peer: this.#peer, path, headers: this.#headers, keepAlive: true },
        { timeoutMs: RESPONSE_TIMEOUT_MS, bytesMax: INPUT_BYTES_MAX },
      );
      const isFiltered = headers["x-consul-results-filtered-by-acls"] === "true";
      return { status, text: body.toString("utf8"), isFiltered };
    } catch (cause) {
      throw new CommandFailure(
        `cannot read from Consul at ${this.address}: ${messageOf(cause)}`,
        "check CONSUL_HTTP_ADDR, and for TLS CONSUL_CACERT and CONSUL_TLS_SERVER_NAME; or import files with -f",
      );
    }
  }
}

function urlOf(given: string): URL {
  const text = given.includes("://") ? given : `http://${given}`;
  const url = URL.canParse(text) ? new URL(text) : undefined;
  if (url !== undefined && /^https?:$/.test(url.protocol) && url.href === `${url.origin}/`)
    return url;
  throw usage(
    "CONSUL_HTTP_ADDR must be HOST:PORT, http://HOST:PORT, https://HOST:PORT or unix://PATH",
    "put a token into CONSUL_HTTP_TOKEN, and a login into CONSUL_HTTP_AUTH",
  );
}

/** URL drops a port that is the default of its scheme. */
const portOf = (url: URL, given: string, isTls: boolean): number =>
  Number(url.port || (/:(\d+)\/?$/.exec(given)?.[1] ?? (isTls ? 443 : 80)));

function tokenOf(env: Environment): string {
  const file = env["CONSUL_HTTP_TOKEN_FILE"];
  const token = ((file ? readBounded(file).trim() : "") || (env["CONSUL_HTTP_TOKEN"] ?? "")).trim();
  if (/^[\x21-\x7e]*$/.test(token)) return token;
  throw usage("Consul's token contains spaces or control characters", "give only the SecretID");
}

function tlsOf(env: Environment): ClientTls {
  if (/^(?:0|f|false)$/i.test(env["CONSUL_HTTP_SSL_VERIFY"] ?? ""))
    throw usage(
      "CONSUL_HTTP_SSL_VERIFY is false, and policies must not come from an unverified server",
      "unset it, and set CONSUL_CACERT and CONSUL_TLS_SERVER_NAME",
    );
  const { CONSUL_CACERT: file, CONSUL_CAPATH: directory, CONSUL_TLS_SERVER_NAME: name } = env;
  const { CONSUL_CLIENT_CERT: certificate, CONSUL_CLIENT_KEY: key } = env;
  if (Boolean(certificate) !== Boolean(key))
    throw usage("set both CONSUL_CLIENT_CERT and CONSUL_CLIENT_KEY, or neither");
  const inDirectory = (): string[] =>
    directory ? readdirSync(directory).map((one) => join(directory, one)) : [];
  const ca = (file ? [file] : inDirectory()).map(readBounded);
  return {
    ...(ca.length === 0 ? {} : { ca }),
    ...(name ? { servername: name } : {}),
    ...(certificate && key ? { cert: readBounded(certificate), key: readBounded(key) } : {}),
  };
}
