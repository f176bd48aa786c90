// What one agent was sent of the credentials that its host needs, so that it is sent again only when they change.
import type { AcmeChallenge, HostCredential } from "../../agent/api/session/credentials.ts";
import type { ServerMessage } from "../../agent/api/session/session.ts";
import {
  type CredentialPart,
  credentialOf,
  type NeededSecret,
  tokenOf,
} from "../model/gateway-secrets.ts";
import { sha256Hex } from "../model/units.ts";
import type { SealedSecret } from "../store/store.ts";

/** Below MESSAGE_BYTES_MAX with the largest credential on top. */
const MESSAGE_CHARS = 1_048_576;

export class CredentialOffer {
  /** Of what was sent last. */
  #sent: string | undefined;

  /** Messages that tell the agent all it is to have; none if it has that. `open`: undefined for what cannot be read. */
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
      if (token !== undefined) challenges.push({ token, answer: text });
      else if (name !== undefined) given.push(...neededOf(name, text, part));
    }
    return messagesOf(given, challenges);
  }
}

/** Nothing, where the secret lacks what is needed. */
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
