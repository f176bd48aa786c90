// The address of Consul and the credentials for it, from options and from the environment variables
// of the `consul` command: https://developer.hashicorp.com/consul/commands#environment-variables
import { resolve } from "node:path";

export interface ConsulAccess {
  /** `http://HOST:PORT`, `https://HOST:PORT` or `unix://PATH`. It contains no secret. */
  readonly url: string;
  readonly tokenFile?: string | undefined;
  /** The ACL token, if `tokenFile` is absent or empty. */
  readonly token?: string | undefined;
  /** `USER:PASSWORD`, for a proxy with basic authentication. */
  readonly login?: string | undefined;
  /** A PEM file, or a directory of them. Default: the host's CAs. */
  readonly caFile?: string | undefined;
  /** The client certificate, followed by its intermediates, in PEM. */
  readonly certFile?: string | undefined;
  readonly keyFile?: string | undefined;
  /** The name that Consul's certificate must have. Default: the URL's host. */
  readonly serverName?: string | undefined;
}

export type Environment = Readonly<Record<string, string | undefined>>;
type Setting = Exclude<keyof ConsulAccess, "token" | "login">;
type Given = { readonly [name in Setting]?: string | undefined };
/** The user's name for each setting, for error messages. */
export type SettingNames = Readonly<Record<Setting, string>>;

export const CONSUL_VARIABLES: SettingNames = {
  url: "CONSUL_HTTP_ADDR",
  tokenFile: "CONSUL_HTTP_TOKEN or CONSUL_HTTP_TOKEN_FILE",
  caFile: "CONSUL_CACERT",
  certFile: "CONSUL_CLIENT_CERT",
  keyFile: "CONSUL_CLIENT_KEY",
  serverName: "CONSUL_TLS_SERVER_NAME",
};
export const CONSUL_OPTIONS: SettingNames = {
  url: "--consul-address",
  tokenFile: "--consul-token-file",
  caFile: "--consul-ca-file",
  certFile: "--consul-cert-file",
  keyFile: "--consul-key-file",
  serverName: "--consul-tls-server-name",
};

/**
 * Each given option overrides its variable, and an empty variable counts as unset. All paths of the
 * result are absolute. Reads no file. Throws an error that names the invalid option or variable.
 */
export function consulAccessOf(env: Environment, given: Given = {}): ConsulAccess {
  const plain = {
    url: urlOf(env, given.url),
    tokenFile: absolute(given.tokenFile ?? env["CONSUL_HTTP_TOKEN_FILE"]),
    token: (given.tokenFile === undefined && env["CONSUL_HTTP_TOKEN"]) || undefined,
    login: env["CONSUL_HTTP_AUTH"] || undefined,
  };
  if (plain.url.startsWith("https:")) return { ...plain, ...tlsOf(env, given) };
  for (const name of ["caFile", "certFile", "keyFile", "serverName"] as const)
    if (given[name] !== undefined)
      throw new Error(
        `${CONSUL_OPTIONS[name]} is for an https Consul: write ${CONSUL_OPTIONS.url} https://HOST:PORT`,
      );
  return plain;
}

function tlsOf(env: Environment, given: Given) {
  if (booleanOf(env, "CONSUL_HTTP_SSL_VERIFY") === false)
    throw new Error(
      "CONSUL_HTTP_SSL_VERIFY is false, but Ironmesh always verifies Consul: unset it, and set CONSUL_CACERT and CONSUL_TLS_SERVER_NAME",
    );
  const certFile = absolute(given.certFile ?? env["CONSUL_CLIENT_CERT"]);
  const keyFile = absolute(given.keyFile ?? env["CONSUL_CLIENT_KEY"]);
  if ((certFile === undefined) !== (keyFile === undefined)) {
    const names = (given.certFile ?? given.keyFile) ? CONSUL_OPTIONS : CONSUL_VARIABLES;
    throw new Error(`set both ${names.certFile} and ${names.keyFile}, or neither`);
  }
  const serverName = given.serverName ?? env["CONSUL_TLS_SERVER_NAME"];
  return {
    caFile: absolute(given.caFile ?? (env["CONSUL_CACERT"] || env["CONSUL_CAPATH"])),
    certFile,
    keyFile,
    serverName: serverName?.replace(/^([^:]*):\d+$/, "$1") || undefined,
  };
}

/** Rejects userinfo, paths and queries, because a secret there would be logged. */
export function isConsulUrl(text: string): boolean {
  if (/^unix:\/\/./.test(text)) return true;
  if (!/^https?:\/\//.test(text) || !URL.canParse(text)) return false;
  const { href, origin } = new URL(text);
  return href === `${origin}/`;
}

/** Undefined: the URL is not that of a unix socket. */
export const socketPathOf = (url: string): string | undefined => /^unix:\/\/(.+)/.exec(url)?.[1];

function urlOf(env: Environment, given: string | undefined): string {
  const address = (env["CONSUL_HTTP_ADDR"] || ":8500").replace(/^:/, "127.0.0.1:");
  const url = given ?? (address.includes("://") ? address : `http://${address}`);
  if (!isConsulUrl(url)) {
    const names = given === undefined ? CONSUL_VARIABLES : CONSUL_OPTIONS;
    throw new Error(
      `${names.url}: write http://HOST:PORT, https://HOST:PORT or unix://PATH and nothing else; a token goes into ${names.tokenFile}`,
    );
  }
  const socketPath = socketPathOf(url);
  if (socketPath !== undefined) return `unix://${resolve(socketPath)}`;
  return booleanOf(env, "CONSUL_HTTP_SSL") ? url.replace(/^http:/, "https:") : url;
}

/** Go's strconv.ParseBool. `consul` only warns of another value, and then sends its token in plaintext. */
function booleanOf(env: Environment, name: string): boolean | undefined {
  const text = env[name];
  if (!text) return undefined;
  if (/^(?:1|t|true|0|f|false)$/i.test(text)) return /^[1t]/i.test(text);
  throw new Error(`${name} must be true or false`);
}

const absolute = (path: string | undefined): string | undefined =>
  path ? resolve(path) : undefined;
