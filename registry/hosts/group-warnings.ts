// Warnings in `meshctl status` about scaling groups. Each names a condition that would otherwise
// surface only at the next scale-out.
import type { MeshStatus } from "#agent/api/operator/operator-api.ts";
import type { Clock } from "#agent/base/clock.ts";
import { warningPeriodMs } from "#agent/contracts/certificates/expiry.ts";
import { isUsable } from "#registry/auth/operator-access.ts";
import { clashesIn, clashText } from "#registry/model/selected-hosts.ts";
import type { HostRecord, MeshState, TokenRecord } from "#registry/store/store.ts";
import type { AbsentHosts } from "./absent-hosts.ts";
import { sizeOfGroup } from "./token-routes.ts";

/**
 * Warn this long before a group's last token expires, but only in the last quarter of that token's
 * lifetime.
 */
const WARNED_BEFORE_MS = 14 * 86_400_000;

export function groupWarnings(
  state: MeshState,
  tokens: readonly TokenRecord[],
  { absent, clock }: { readonly absent: AbsentHosts; readonly clock: Clock },
): Pick<MeshStatus, "groupWarnings"> {
  const usable = tokens.filter((token) => isUsable(token, clock.wallMs()));
  const groups = new Set([...usable, ...state.hosts].flatMap(({ group }) => group?.name ?? []));
  const clashes = new Map(clashesIn(state).map((one) => [`${one.winner} ${one.loser}`, one]));
  const { length: deferredCount } = absent.deferred;
  const warnings = [
    ...[...groups].sort().flatMap((name) => {
      const own = usable.filter(({ group }) => group?.name === name);
      return aboutGroup(name, own, state.hosts, clock.wallMs());
    }),
    ...[...clashes.values()].map(clashText),
    ...(deferredCount === 0
      ? []
      : [
          `most hosts are unreachable, so the removal of ${deferredCount} is deferred: check the server's network, or run \`meshctl host prune\` if they are gone`,
        ]),
  ];
  return warnings.length === 0 ? {} : { groupWarnings: warnings };
}

function aboutGroup(
  name: string,
  tokens: readonly TokenRecord[],
  hosts: readonly HostRecord[],
  nowMs: number,
): string[] {
  const create = `\`meshctl host token create --group ${name}\` makes a new one`;
  const [last] = [...tokens].sort((a, b) => b.expiresAtMs - a.expiresAtMs);
  if (last === undefined) return [`group ${name} has no valid token, so it cannot grow: ${create}`];
  const { expiresAtMs, createdAtMs } = last;
  const endsSoon =
    expiresAtMs - nowMs < warningPeriodMs(expiresAtMs - createdAtMs, WARNED_BEFORE_MS);
  const date = `${new Date(expiresAtMs).toISOString().slice(0, 16).replace("T", " ")} UTC`;
  const size = sizeOfGroup(name, hosts);
  const isFull = tokens.every(({ group }) => size >= (group?.hostsMax ?? 0));
  return [
    ...(endsSoon ? [`the last token of group ${name} expires on ${date}: ${create}`] : []),
    ...(isFull ? [`group ${name} is full with ${size} hosts: no further host can join`] : []),
  ];
}
