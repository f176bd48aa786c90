// Encrypts, decrypts and summarizes the stored secrets for gateways: certificates and ACME orders.
import { X509Certificate } from "node:crypto";
import type { MeshStatus } from "#agent/api/operator/operator-api.ts";
import type { CredentialView } from "#agent/api/session/credentials.ts";
import { sha256Hex } from "#agent/io/sha256.ts";
import type { SecretCipher } from "#registry/keys/secret-cipher.ts";
import {
  credentialsByHost,
  listCredentials,
  orderOf,
  secretOf,
} from "#registry/model/gateway-secrets.ts";
import { servedOidcPolicies } from "#registry/model/oidc-secrets.ts";
import type { MeshState, SealedSecret } from "#registry/store/store.ts";
import type { AcmeServer } from "./acme-order.ts";
import { gatewayWarningMs, hostsDue, type Order } from "./renewal.ts";

/** A stored certificate with its key, client CAs, or both. */
export interface StoredCredential extends Pick<CredentialView, "certificate"> {
  readonly pair?: string;
  readonly authorities?: string;
  readonly clientSecret?: string;
  /** Random, and replaced with the client secret. Cookie keys derive from it. No host receives it. */
  readonly cookieSecret?: string | undefined;
  readonly atMs: number;
  readonly user: string;
}

export interface Account {
  readonly keyPem: string;
}
export const accountOf = ({ directory }: AcmeServer): string =>
  `account/${sha256Hex(directory).slice(0, 32)}`;

interface CaExpiry {
  readonly subject: string;
  readonly notBeforeMs: number;
  readonly notAfterMs: number;
}

export class SecretCodec {
  readonly #cipher: SecretCipher;
  /** Cache keyed by the start of the sealed text, which is a random nonce. */
  #caExpiries = new Map<string, CaExpiry | undefined>();

  constructor(cipher: SecretCipher) {
    this.#cipher = cipher;
  }

  seal(name: string, value: StoredCredential | Order | Account | string): SealedSecret {
    const text = typeof value === "string" ? value : JSON.stringify(value);
    return { name, sealed: this.#cipher.seal(name, text) };
  }

  /**
   * Decrypts a secret, whose name determines its type. Undefined: it is missing or cannot be
   * decrypted.
   */
  read<T extends StoredCredential | Order | Account>(
    secrets: readonly SealedSecret[],
    name: string,
  ): T | undefined {
    const found = secrets.find((one) => one.name === name);
    const text = found && this.#cipher.open(name, found.sealed);
    return text === undefined ? undefined : (JSON.parse(text) as T);
  }

  /** Summaries for operators, sorted by name. They contain no secret material. */
  views(
    state: Pick<MeshState, "resources" | "hosts" | "secrets">,
    nowMs: number,
  ): CredentialView[] {
    const { secrets } = state;
    const names = listCredentials(secrets);
    const needs = names.length === 0 ? [] : [...credentialsByHost(state)];
    const logins = Map.groupBy(servedOidcPolicies(state), ({ credential }) => credential);
    return [...new Set(names)].sort().flatMap((name) => {
      const stored = this.read<StoredCredential>(secrets, secretOf(name));
      const order = this.read<Order>(secrets, orderOf(name));
      const last = stored ?? order;
      if (last === undefined) return [];
      const hosts = new Set(needs.flatMap(([host, needed]) => (needed.has(name) ? host : [])));
      for (const { host } of logins.get(name) ?? []) hosts.add(host);
      return {
        name,
        certificate: stored?.certificate,
        hasAuthorities: stored?.authorities !== undefined,
        ...(stored?.clientSecret === undefined ? {} : { hasClientSecret: true as const }),
        changedAtMs: last.atMs,
        changedBy: last.user,
        ...(order === undefined
          ? {}
          : {
              order: {
                ...viewOf(order),
                ...(hostsDue(name, order, stored?.certificate, state, nowMs)
                  ? { isDue: true }
                  : {}),
              },
            }),
        hosts: [...hosts].sort(),
      };
    });
  }

  /**
   * By credential name: the first CA certificate to expire, among its chain's issuers and its
   * client CAs. Each credential is parsed once.
   */
  earliestCaExpiries(secrets: readonly SealedSecret[]): ReadonlyMap<string, CaExpiry | undefined> {
    const [known, found] = [this.#caExpiries, new Map<string, CaExpiry | undefined>()];
    this.#caExpiries = new Map();
    for (const secret of secrets.filter(({ name }) => name.startsWith(secretOf("")))) {
      const key = secret.sealed.slice(0, 16);
      const first = known.has(key)
        ? known.get(key)
        : earliestCaExpiry(this.read<StoredCredential>([secret], secret.name));
      this.#caExpiries.set(key, first);
      found.set(secret.name.slice(secretOf("").length), first);
    }
    return found;
  }

  /** Certificates that expire soon. Only those that some host needs are listed. */
  expiringSoon(
    state: Pick<MeshState, "resources" | "hosts" | "secrets">,
    nowMs: number,
  ): Pick<MeshStatus, "credentialsEnding"> {
    const ending = this.views(state, nowMs)
      .flatMap(({ name, certificate, hosts, order }) => {
        if (certificate === undefined || hosts.length === 0) return [];
        const [{ notAfterMs }, isOrdered] = [certificate, order !== undefined];
        const isSoon = notAfterMs - nowMs < gatewayWarningMs(certificate, isOrdered);
        return isSoon
          ? { name, notAfterMs, ...(isOrdered && { isOrdered, problem: order?.problem }) }
          : [];
      })
      .sort((a, b) => a.notAfterMs - b.notAfterMs);
    return ending.length === 0 ? {} : { credentialsEnding: ending };
  }
}

function earliestCaExpiry({
  pair = "",
  authorities = "",
}: Partial<StoredCredential> = {}): CaExpiry | undefined {
  const pemsIn = (text: string) =>
    text.match(/-----BEGIN CERTIFICATE-----[^-]+-----END CERTIFICATE-----/g) ?? [];
  return [...pemsIn(pair).slice(1), ...pemsIn(authorities)]
    .map((pem) => new X509Certificate(pem))
    .map(({ subject = "", validFrom, validTo }) => ({
      subject: subject.replaceAll("\n", ", "),
      notBeforeMs: Date.parse(validFrom),
      notAfterMs: Date.parse(validTo),
    }))
    .sort((a, b) => a.notAfterMs - b.notAfterMs)[0];
}

const viewOf = ({ server, failed }: Order): NonNullable<CredentialView["order"]> => ({
  directory: server.directory,
  ...(failed === undefined ? {} : { problem: failed.reason, nextMs: failed.nextMs }),
});
