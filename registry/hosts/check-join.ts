// Checks whether a token admits a host, before the server signs anything, and formats each
// rejection. The store rechecks the name and the group's size in the transaction that adds the
// host.
import type { Context } from "hono";
import { specOf } from "#agent/api/resource.ts";
import type { Log } from "#agent/base/log.ts";
import { err, ok, type Result } from "#agent/base/result.ts";
import { addressBlocks } from "#agent/policy/match/address-block.ts";
import { isUsable } from "#registry/auth/operator-access.ts";
import { refuse } from "#registry/http/errors.ts";
import type { Limits } from "#registry/http/limits.ts";
import {
  type HostRecord,
  type Store,
  TOKEN_ID_CHARS,
  type TokenRecord,
  type TokenRefusal,
  type TokenUse,
} from "#registry/store/store.ts";
import type { AbsentHosts } from "./absent-hosts.ts";

export type JoinRefusal = TokenRefusal | "token_wrong_address";

export interface JoinCheckDeps {
  readonly store: Store;
  readonly limits: Limits;
  readonly absent: AbsentHosts;
  readonly log: Log;
}

/**
 * Rejections that can happen with a valid token. They do not count against the address's rate
 * limit, and a retry may succeed.
 */
const isTemporary = (refusal: JoinRefusal): boolean =>
  refusal === "name_taken" || refusal === "group_full";

/**
 * Returns the token and the host that this join would create. The caller has charged Limits.join(),
 * which is refunded here for a valid token.
 */
export async function checkJoin(
  use: TokenUse,
  deps: JoinCheckDeps,
): Promise<Result<{ readonly host: HostRecord; readonly token: TokenRecord }, JoinRefusal>> {
  const first = await deps.store.checkToken(use);
  if (!first.ok && first.error === "token_unknown") return first;
  const token = await deps.store.token(use.secretSha256);
  if (token === undefined) return err("token_unknown"); // revoked meanwhile
  const checked = token.group ? await checkGroupJoin({ use, token }, first, deps) : first;
  if (checked.ok || isTemporary(checked.error))
    deps.limits.joined(use.observedAddress, use.secretSha256);
  if (!checked.ok && token.group !== undefined && checked.error !== "name_taken")
    deps.log.warn("rejected a join with a group token", {
      group: token.group.name,
      token: token.secretSha256.slice(0, TOKEN_ID_CHARS),
      address: use.observedAddress,
      reason: checked.error,
    });
  return checked.ok ? ok({ host: checked.value, token }) : checked;
}

interface GroupJoin {
  readonly use: TokenUse;
  readonly token: TokenRecord;
}

async function checkGroupJoin(
  join: GroupJoin,
  first: Result<HostRecord, TokenRefusal>,
  { store, absent }: JoinCheckDeps,
): Promise<Result<HostRecord, JoinRefusal>> {
  const { use, token } = join;
  const from = token.group?.from;
  if (from !== undefined && !addressBlocks(from).has(use.observedAddress ?? "127.0.0.1"))
    return err("token_wrong_address");
  if (!first.ok && !isTemporary(first.error)) return first;
  const isRepeat = first.ok && (await store.host(use.host)) !== undefined;
  if (!isRepeat && (await isReserved(join, store))) return err("name_taken");
  if (first.ok) return first;
  const blocksJoin = ({ name, group }: HostRecord): boolean =>
    group?.name === token.group?.name && (first.error === "group_full" || name === use.host);
  return (await absent.evictForJoin(blocksJoin)) ? store.checkToken(use) : first;
}

/**
 * Whether the name is reserved for a particular machine: it has its own unused token, or a Workload
 * or a Delegation lists it.
 */
async function isReserved({ use }: GroupJoin, store: Store): Promise<boolean> {
  const { tokens } = await store.access();
  if (tokens.some((one) => one.host === use.host && isUsable(one, use.atMs))) return true;
  const { resources } = await store.state();
  return resources.some(
    ({ document, document: { kind } }) =>
      (kind === "Workload" || kind === "Delegation") &&
      specOf(document, kind).hosts?.includes(use.host),
  );
}

export const NEW_TOKEN = {
  hint: "ask an operator for a new token: meshctl host token create --host HOST",
};

export function refuseJoin(c: Context, refusal: JoinRefusal, use: TokenUse): Response {
  const ofRule = use.attestation && RULE_REFUSALS[refusal];
  const [message, hint] = ofRule ?? [REFUSALS[refusal], nextAfter(refusal, use.host)];
  return refuse(c, isTemporary(refusal) ? 409 : 403, refusal, message, { hint });
}

const SEE_RULES = "an admin compares this with `meshctl host rule list`";
const RULE_REFUSALS: Partial<Record<JoinRefusal, readonly [message: string, hint: string]>> = {
  token_unknown: ["the rule was changed or removed during the join", "join again"],
  token_wrong_host: ["the name does not match the rule's pattern", SEE_RULES],
  token_wrong_address: ["the rule does not admit hosts from this address", SEE_RULES],
  group_full: [
    "the rule's group has its maximum number of hosts",
    "try again when a host has left, or ask an admin to raise the rule's --max-hosts",
  ],
};

const REFUSALS: Readonly<Record<JoinRefusal, string>> = {
  token_unknown:
    "the join token is unknown: it was revoked, expired long ago, or was not created by this server",
  token_used: "the token was already used: a token joins one host once",
  token_expired: "the token expired before it was used",
  token_wrong_host: "the token is for another host",
  token_wrong_address: "the token does not admit hosts from this address",
  name_taken: "another host has this name, or an operator has reserved it",
  group_full: "the token's group has its maximum number of hosts",
  challenge_used: "the challenge was already used for a join",
  machine_joined: "another join of this machine came first",
  machine_renamed: "this machine is a member under another name",
  machine_blocked: "an admin has blocked this machine",
};

function nextAfter(refusal: JoinRefusal, host: string): string {
  switch (refusal) {
    case "token_used": // The party that used the token now holds the host's certificate.
      return `${NEW_TOKEN.hint}. If ${host} did not use this one, another machine did: first run \`meshctl host remove ${host}\``;
    case "token_wrong_address":
      return "`meshctl host token list` shows the address blocks that the token admits";
    case "name_taken":
      return "join with another --name, or without one; `meshctl host remove HOST` frees a name";
    case "group_full":
      return "try again when a host has left, or ask an operator for a token with a higher --max-hosts";
    case "machine_renamed":
      return "join without --name, or first remove that host; `meshctl host machine list` names it";
    case "challenge_used":
    case "machine_joined":
    case "machine_blocked":
      return "join again";
    default:
      return NEW_TOKEN.hint;
  }
}
