// Tracks which credentials one agent has received, so that they are resent only when they change.
import type { AcmeChallenge, HostCredential } from "#agent/api/session/credentials.ts";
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
    for (const { secret, part } of secrets) {
      const text = open(secret);
      const [name, token] = [credentialOf(secret.name), tokenOf(secret.name)];
      if (text === undefined) continue;
      if (token !== undefined) challenges.push({ token, keyAuthorization: text });
      else if (name !== undefined) given.push(...neededOf(name, text, part));
    }
    const byName = new Map(given.map((credential) => [credential.name, credential]));
    for (const name of secrets.flatMap(({ secret }) => orderedCredentialOf(secret.name) ?? []))
      byName.set(name, { ...byName.get(name), name, isOrdered: true });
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

function messagesOf(
  given: readonly HostCredential[],
  challenges: readonly AcmeChallenge[],
): ServerMessage[] {
  const parts: HostCredential[][] = [[]];
  let chars = 0;
  for (const one of given) {
    const more = (one.pair?.length ?? 0) + (one.authorities?.length ?? 0);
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
