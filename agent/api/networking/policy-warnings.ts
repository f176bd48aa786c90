// Warns about DestinationRule traffic policies that are valid but probably unintended.
import type { FieldPath } from "#agent/api/empty-fields.ts";
import { ignoredTlsFields } from "./client-tls.ts";
import type { TrafficPolicySpec } from "./destination-rule.ts";

export type Warning = readonly [path: FieldPath, reason: string];

/**
 * Warns about fields that have no effect, here as in Istio, because the author may expect them to
 * apply.
 */
export function trafficPolicyWarnings(
  path: FieldPath,
  policy: TrafficPolicySpec | undefined,
): Warning[] {
  const ports = policy?.portLevelSettings ?? [];
  return [unusedRetries, unusedErrors, unusedFailover, unusedTls].flatMap((find) => [
    ...find(path, policy),
    ...ports.flatMap((one, i) => find([...path, "portLevelSettings", i], one)),
  ]);
}

const unusedRetries = (
  path: FieldPath,
  { retryBudget, connectionPool }: Pick<TrafficPolicySpec, "retryBudget" | "connectionPool"> = {},
): Warning[] =>
  warningIf(retryBudget !== undefined && connectionPool?.http?.maxRetries !== undefined, [
    [...path, "connectionPool", "http", "maxRetries"],
    "is not used: retryBudget takes precedence",
  ]);

function unusedFailover(
  path: FieldPath,
  policy: Pick<TrafficPolicySpec, "outlierDetection" | "loadBalancer"> | undefined,
): Warning[] {
  const { failover, failoverPriority } = policy?.loadBalancer?.localityLbSetting ?? {};
  const name = failover === undefined ? "failoverPriority" : "failover";
  const isUnused = policy?.outlierDetection === undefined;
  return warningIf(isUnused && (failover ?? failoverPriority) !== undefined, [
    [...path, "loadBalancer", "localityLbSetting", name],
    "is ignored without outlierDetection, as in Istio: failing endpoints would not be detected",
  ]);
}

function unusedErrors(
  path: FieldPath,
  policy: Pick<TrafficPolicySpec, "outlierDetection"> | undefined,
): Warning[] {
  const { consecutiveErrors, consecutive5xxErrors = 5 } = policy?.outlierDetection ?? {};
  return warningIf(consecutiveErrors !== undefined, [
    [...path, "outlierDetection", "consecutiveErrors"],
    `is ignored, as in Istio: consecutive5xxErrors applies, which is ${consecutive5xxErrors}`,
  ]);
}

const unusedTls = (
  path: FieldPath,
  policy: Pick<TrafficPolicySpec, "tls"> | undefined,
): Warning[] =>
  policy?.tls === undefined
    ? []
    : ignoredTlsFields(policy.tls).map((name) => [
        [...path, "tls", name],
        `is not used with ${policy.tls?.mode}`,
      ]);

export const warningIf = (condition: boolean, warning: Warning): Warning[] =>
  condition ? [warning] : [];
