// Logs in to HashiCorp Vault, and sends requests to its HTTP API. It reads the credential and the CA
// file at each use. It follows no redirect, so only the configured address receives a credential.

import { stat } from "node:fs/promises";
import * as z from "zod";
import { messageOf } from "#agent/base/errors.ts";
import { parseExternalJson } from "#agent/base/format/external-json.ts";
import { readSmallFile } from "#agent/io/bounded-file.ts";
import { httpRequest, targetOf } from "#agent/io/http-client.ts";
import type { VaultConfig } from "./vault-config.ts";

const LIMITS = { timeoutMs: 10_000, bytesMax: 262_144 };
const REASON_CHARS_MAX = 300;
const CREDENTIAL = /^[\x21-\x7e]{1,8192}$/;

const errorsShape = z.object({ errors: z.array(z.string()) });
const lookupShape = z.object({ data: z.object({ renewable: z.boolean().default(false) }) });
const renewalShape = z.object({ auth: z.object({ lease_duration: z.number() }) });
const loginShape = z.object({
  auth: z.object({ client_token: z.string().regex(CREDENTIAL), accessor: z.string().default("") }),
});

/** Vault has responded, and a retry is useless until an operator changes something. */
export class VaultRejection extends Error {}

/** Sends a POST of `body` to `/v1/PATH`, or a GET without one. Rejects with the next action. */
export type VaultRequest = <T>(path: string, shape: z.ZodType<T>, body?: object) => Promise<T>;

export class VaultClient {
  /** The token file's token at its last renewal. Near its maximum TTL, each lease is shorter. */
  #lease = { ttlMs: Infinity, endMs: Infinity };
  readonly #config: VaultConfig;
  readonly #signal: AbortSignal | undefined;

  constructor(config: VaultConfig, signal?: AbortSignal) {
    this.#config = config;
    this.#signal = signal;
  }

  /** The lifetime that the token last received. Infinity once it has expired: no renewal is urgent. */
  get tokenTtlMs(): number {
    return performance.now() < this.#lease.endMs ? this.#lease.ttlMs : Infinity;
  }

  /** Renews the token, or logs in with AppRole for the duration of `use`. */
  async withLogin<T>(use: (request: VaultRequest) => Promise<T>): Promise<T> {
    const { appRole, credentialFile } = this.#config;
    const credential = await readCredential(credentialFile);
    if (appRole === undefined) {
      const request = this.#requestWith(credential);
      const { data } = await request("auth/token/lookup-self", lookupShape);
      const renewed = data.renewable && (await request("auth/token/renew-self", renewalShape, {}));
      const ttlMs = renewed ? 1_000 * renewed.auth.lease_duration : Infinity;
      this.#lease = { ttlMs, endMs: performance.now() + ttlMs };
      return use(request);
    }
    const login = { role_id: appRole.roleId, secret_id: credential };
    const anonymous = this.#requestWith(undefined, credential);
    const { auth } = await anonymous(`auth/${appRole.mount}/login`, loginShape, login);
    const request = this.#requestWith(auth.client_token);
    try {
      return await use(request);
    } finally {
      // Vault stores only tokens that have an accessor. If the revocation fails, the token expires.
      if (auth.accessor !== "")
        await request("auth/token/revoke-self", z.unknown(), {}).catch(() => undefined);
    }
  }

  /** `secret` is removed from error texts, because a proxy may echo the request. */
  #requestWith(token: string | undefined, secret = token ?? ""): VaultRequest {
    return async (path, shape, body) => {
      const url = new URL(`/v1/${path}`, this.#config.origin);
      const response = await this.#send(url, token, body).catch((cause: unknown) => {
        throw new Error(
          `the request to Vault at ${url.origin} failed (${messageOf(cause)}): check Vault, --vault-address and --vault-ca-file`,
        );
      });
      const { status } = response;
      const json = await new Response(response.body)
        .text()
        .then(parseExternalJson)
        .catch(() => undefined);
      const parsed = shape.safeParse(json);
      if (status < 300 && parsed.success) return parsed.data;
      const reason = (errorsShape.safeParse(json).data?.errors.join("; ") || "unexpected response")
        .replaceAll(secret, "REDACTED")
        .replace(/[^\x21-\x7e]+/g, " ")
        .slice(0, REASON_CHARS_MAX)
        .trim();
      const message = `Vault responded to ${path} with ${status} (${reason}): ${this.#actionFor(path, status)}`;
      throw [400, 403, 404].includes(status) ? new VaultRejection(message) : new Error(message);
    };
  }

  async #send(url: URL, token: string | undefined, body: object | undefined) {
    const { caFile, namespace } = this.#config;
    const ca = caFile === undefined ? undefined : await readSmallFile(caFile);
    // An empty list would select the runtime's CAs.
    if (ca?.includes("BEGIN CERTIFICATE") === false)
      throw new Error(`${caFile} has no certificate`);
    const headers = {
      "x-vault-request": "true", // Vault Proxy can require it
      ...(token === undefined ? {} : { "x-vault-token": token }),
      ...(namespace === undefined ? {} : { "x-vault-namespace": namespace }),
    };
    const target = targetOf(url, ca === undefined ? {} : { ca });
    const post = body && { method: "POST", body: JSON.stringify(body) };
    return httpRequest({ ...target, ...post, headers, signal: this.#signal }, LIMITS);
  }

  #actionFor(path: string, status: number): string {
    if (status < 400)
      return "set --vault-address to the active node, or to one that forwards requests";
    if (status > 404) return "check that Vault is unsealed and healthy";
    return path.startsWith("auth/")
      ? `write a valid credential to ${this.#config.credentialFile}, and check its policy`
      : "check --vault-pki-mount, its default issuer and the policy";
  }
}

/** Permits a group, because Vault Agent writes its token with mode 0640. */
async function readCredential(file: string): Promise<string> {
  const unreadable = (cause: unknown): never => {
    throw new Error(
      `cannot read the credential for Vault (${messageOf(cause)}): let the server's user read the file`,
    );
  };
  const stats = await stat(file).catch(unreadable);
  if ((stats.mode & 0o007) !== 0) throw new Error(`all users can access ${file}: chmod o= ${file}`);
  const text = stats.isFile() ? (await readSmallFile(file).catch(unreadable)).trim() : "";
  if (!CREDENTIAL.test(text)) throw new Error(`${file} is invalid: write one token or secret ID`);
  return text;
}
