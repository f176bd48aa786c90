// Formats the predicted effect of a change, for `diff`, `apply`, `delete` and `undo`.
import type { PredictedEffect, Prediction } from "#agent/api/operator/prediction.ts";
import { UNKNOWN } from "#agent/api/session/edges.ts";
import { unreachable } from "#agent/base/assert.ts";
import { shortIdentity } from "#agent/policy/authz/identity-parts.ts";

const EFFECTS_PRINTED_MAX = 40;
const CHANGES_PRINTED_MAX = 10;
export const NOTHING_CHECKED = "not checked: the effect on traffic, because no call was replayed";

/** Returns one line for each effect, changed setting and gap. */
export function predictionLines(prediction: Prediction): string[] {
  const { effects, replayed, gaps, changed, overMs = 0 } = prediction;
  const omitted = prediction.omitted + Math.max(0, effects.length - EFFECTS_PRINTED_MAX);
  const isUnchanged = effects.length + changed.length === 0 && replayed > 0;
  const moreChanges = changed.length - CHANGES_PRINTED_MAX;
  return [
    ...effects.slice(0, EFFECTS_PRINTED_MAX).map((one) => effectLine(one, prediction)),
    ...(omitted > 0 ? [`and ${omitted} more effects: see \`-o json\``] : []),
    ...(isUnchanged
      ? [`no recorded call changes (${replayed} distinct, from the last ${period(overMs)})`]
      : []),
    ...changed.slice(0, CHANGES_PRINTED_MAX).map(({ title }) => `changes ${title}`),
    ...(moreChanges > 0 ? [`and ${moreChanges} more settings: see \`-o json\``] : []),
    ...gaps.map((gap) => `not replayed: ${gap}`),
    ...(replayed === 0 ? [NOTHING_CHECKED] : []),
  ];
}

function effectLine(effect: PredictedEffect, { effects, trustDomain }: Prediction): string {
  const { kind, service, share, to, requests, reason } = effect;
  const caller = callerName(effect, trustDomain);
  const called = calledName(effect, effects);
  const details = [...requests, rateText(effect)].join(", ") + (reason ? ` (${reason})` : "");
  const edge = `${caller} -> ${called}, ${details}`;
  switch (kind) {
    case "refused":
      return `refuses ${edge}`;
    case "unroutable":
      return `fails ${percent(share)} of ${edge}`;
    case "admitted":
      return `admits ${edge}`;
    case "unknown":
      return `cannot predict ${edge}`;
    case "moved": {
      const other = to === undefined || to.service === service ? "" : shortName(to.service);
      const target = to && (`${other} ${to.subset ?? ""}`.trim() || "all its endpoints");
      return `moves ${percent(share)} of ${called} to ${target ?? "a local reply"}, from ${caller}, ${details}`;
    }
    default:
      return unreachable(kind);
  }
}

/** Adds the port and the workload where the lines of one service differ in them. */
function calledName(
  { service, workload, port, reporter }: PredictedEffect,
  all: readonly PredictedEffect[],
): string {
  if (service === UNKNOWN) return `${shortName(workload ?? "external")}:${port}`;
  const alike = all.filter((one) => one.service === service && one.reporter === reporter);
  const ports = alike.some((one) => one.workload === workload && one.port !== port)
    ? `:${port}`
    : "";
  const hasSeveral = workload !== undefined && alike.some((one) => one.workload !== workload);
  return `${shortName(service)}${ports}${hasSeveral ? ` at ${shortName(workload)}` : ""}`;
}

/** Omits the namespace `default`, and the mesh's DNS suffix. */
const shortName = (name: string): string => name.replace(/^default\/|(\.default)?\.mesh$/, "");

const callerName = (
  { caller: identity, isGateway }: PredictedEffect,
  trustDomain: string | undefined,
): string =>
  identity === UNKNOWN
    ? `${isGateway ? "external" : "plaintext"} clients`
    : shortName(shortIdentity(identity, trustDomain));

const rounded = (value: number): number =>
  value >= 10 ? Math.round(value) : Number(value.toPrecision(2));
const percent = (share: number): string => `${rounded(100 * share)} %`;

const rateText = ({ perSecond, count, idleMs }: PredictedEffect): string =>
  perSecond >= 1 && count >= 10
    ? `${rounded(perSecond)} a second`
    : `${Math.ceil(count)} in all, the last ${period(idleMs)} ago`;

export function period(ms: number): string {
  const minutes = Math.max(1, Math.ceil(ms / 60_000));
  const hours = Math.ceil(minutes / 60);
  if (hours > 48) return `${Math.round(hours / 24)} days`;
  return minutes < 120 ? `${minutes} min` : `${hours} h`;
}
