// Computes a host's number of data threads from the ProxyConfigs of its workloads.
import type { ProxyConfigSpec } from "#agent/api/networking/proxy-config.ts";
import type { Labels } from "#agent/policy/match/labels.ts";
import { labelsMatch } from "#agent/policy/match/labels.ts";
import type { Rule } from "./rule.ts";

interface SelectableWorkload {
  readonly namespace: string;
  readonly labels: Labels;
}

/**
 * Returns the sum over all workloads. Undefined means one thread per core, which applies if any
 * workload sets no number.
 */
export function dataThreadsOf(
  configs: readonly Rule<ProxyConfigSpec>[],
  workloads: readonly SelectableWorkload[],
  rootNamespace: string,
): number | undefined {
  const wanted = workloads.map((one) => concurrencyOf(configs, one, rootNamespace) ?? 0);
  if (wanted.length === 0 || wanted.includes(0)) return undefined;
  return wanted.reduce((sum, count) => sum + count, 0);
}

/**
 * Precedence: the ProxyConfig that selects the workload, then its namespace's, then the mesh's. The
 * first that sets a value wins.
 */
function concurrencyOf(
  configs: readonly Rule<ProxyConfigSpec>[],
  { namespace, labels }: SelectableWorkload,
  rootNamespace: string,
): number | undefined {
  const own = configs.filter((one) => one.namespace === namespace);
  const selects = ({ spec: { selector } }: Rule<ProxyConfigSpec>): boolean =>
    selector?.matchLabels !== undefined && labelsMatch(selector.matchLabels, labels);
  const appliesToAll = ({ spec }: Rule<ProxyConfigSpec>): boolean =>
    spec.selector?.matchLabels === undefined;
  const inOrder = [
    own.find(selects),
    own.find(appliesToAll),
    configs.find((one) => one.namespace === rootNamespace && appliesToAll(one)),
  ];
  return inOrder.find((one) => one?.spec.concurrency !== undefined)?.spec.concurrency;
}
