// Tracks which credentials one agent has received, so that they are resent only when they change.

import { createHmac } from "node:crypto";
import type { AcmeChallenge, HostCredential } from "#agent/api/session/credentials.ts";
import type { OidcCredential } from "#agent/api/session/oidc.ts";
import type { ServerMessage } from "#agent/api/session/session.ts";
import { sha256Hex } from "#agent/io/sha256.ts";
import {
  type CredentialPart,
  credentialOf,
  type NeededSecret,
  orderedCredentialOf,
  tokenOf,
} from "#registry/model/gateway-secrets.ts";
import type { SealedSecret } from "#registry/store/store.ts";

/** Stays below MESSAGE_BYTES_MAX even with the largest credential added. */
const MESSAGE_CHARS = 1_048_576;

export class CredentialOffer {
  /** Hash of the secrets sent last. */
  #sent: string | undefined;

  /**
   * The messages that carry all the agent's credentials; none if it is up to date. `open` returns
   * undefined for a secret that cannot be decrypted.
   */
  due(
    secrets: readonly NeededSecret[],
    open: (secret: SealedSecret) => string | undefined,
  ): readonly ServerMessage[] {
    const now = secrets.length === 0 ? "" : sha256Hex(JSON.stringify(secrets));
    if (now === this.#sent) return [];
    this.#sent = now;
    const given: HostCredential[] = [];
    const challenges: AcmeChallenge[] = [];
    const { tls = [], logins = [] } = Object.groupBy(secrets, ({ oidcPolicy }) =>
      oidcPolicy === undefined ? "tls" : "logins",
    );
    for (const { secret, part } of tls) {
      const text = open(secret);
      const [name, token] = [credentialOf(secret.name), tokenOf(secret.name)];
      if (text === undefined) continue;
      if (token !== undefined) challenges.push({ token, keyAuthorization: text });
      else if (name !== undefined) given.push(...neededOf(name, text, part));
    }
    const byName = new Map(given.map((credential) => [credential.name, credential]));
    for (const name of secrets.flatMap(({ secret }) => orderedCredentialOf(secret.name) ?? []))
      byName.set(name, { ...byName.get(name), name, isOrdered: true });
    for (const [name = "", needs] of Map.groupBy(logins, ({ secret }) =>
      credentialOf(secret.name),
    )) {
      const policies = needs.flatMap(({ oidcPolicy }) => oidcPolicy ?? []);
      const oidc = buildOidcCredential(needs[0] && open(needs[0].secret), policies);
      if (oidc !== undefined)
        byName.set(name, { ...byName.get(name), name, oidc: JSON.stringify(oidc) });
    }
    return messagesOf([...byName.values()], challenges);
  }
}

/** Extracts the needed part of a credential. Empty if the secret lacks it. */
function neededOf(name: string, text: string, part: CredentialPart): HostCredential[] {
  const stored = JSON.parse(text) as Omit<HostCredential, "name">;
  const pair = part === "all" ? stored.pair : undefined;
  const { authorities } = stored;
  return pair === undefined && authorities === undefined ? [] : [{ name, pair, authorities }];
}

/** Each policy has its own key, so a host cannot forge sessions for another policy with the same secret. */
function buildOidcCredential(
  text: string | undefined,
  policies: readonly string[],
): OidcCredential | undefined {
  const { clientSecret, cookieSecret, authorities }: Partial<Record<string, string>> = JSON.parse(
    text ?? "{}",
  );
  if (clientSecret === undefined || cookieSecret === undefined) return undefined;
  const keys = policies.map((policy) => [
    policy,
    createHmac("sha256", cookieSecret).update(policy).digest("base64url"),
  ]);
  return { clientSecret, authorities, cookieKeys: Object.fromEntries(keys) };
}

function messagesOf(
  given: readonly HostCredential[],
  challenges: readonly AcmeChallenge[],
): ServerMessage[] {
  const parts: HostCredential[][] = [[]];
  let chars = 0;
  for (const one of given) {
    const more = (one.pair?.length ?? 0) + (one.authorities?.length ?? 0) + (one.oidc?.length ?? 0);
    if (chars > 0 && chars + more > MESSAGE_CHARS) {
      parts.push([]);
      chars = 0;
    }
    chars += more;
    parts.at(-1)?.push(one);
  }
  return parts.map((credentials, i) => ({
    type: "credentials",
    credentials,
    challenges,
    isLast: i === parts.length - 1,
  }));
}
