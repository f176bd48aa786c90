// Compares an import with the config server's resources. Finds Workloads that the policies miss,
// resources that applying would replace, and obsolete resources of an earlier import.

import { readWorkload, refOf, titleOf } from "#agent/api/resource.ts";
import { ROOT_NAMESPACE } from "#agent/api/schema/constants.ts";
import type { ResourceDocument } from "#agent/api/schema/document.ts";
import { isSameProtocol } from "#agent/api/schema/port-protocol.ts";
import type { AuthorizationPolicySpec } from "#agent/api/security/security.ts";
import { ORIGIN_LABEL } from "./draft.ts";
import type { Advice, Loss } from "./losses.ts";
import { NAMESPACE_POLICY } from "./policies.ts";
import type { ExpectedService, Imported } from "./translate.ts";

const lossOf = (entry: string, [effect, reason, hint]: Advice, path = ""): Loss => ({
  effect,
  entry,
  path,
  reason,
  hint,
});

/** `stored` holds all resources of the mesh. `namespace` is the import's namespace. */
export function compareMesh(
  { resources, services }: Imported,
  stored: readonly ResourceDocument[],
  namespace: string,
): Loss[] {
  const written = new Set(resources.map(refOf));
  const workloads = stored.filter(
    ({ kind, metadata }) => kind === "Workload" && metadata.namespace === namespace,
  );
  const expected = new Map(services.map((one) => [one.name, one]));
  const isWide = resources.some(({ metadata }) => metadata.name === NAMESPACE_POLICY);
  const declared = new Set(
    workloads.flatMap((one) => readWorkload(one).services ?? []).map(({ name }) => name),
  );
  const undeclared = services.filter((one) => one.isDestination && !declared.has(one.name));
  return [
    ...stored.flatMap((one) => compareResource(one, written.has(refOf(one)), namespace)),
    ...workloads.flatMap((one) => compareWorkload(one, expected, isWide)),
    ...undeclared.map(({ name }) =>
      lossOf(`service/${name}`, [
        "opens",
        "no Workload declares the service, so no agent enforces its policy",
        "declare its Workload before you stop its sidecar",
      ]),
    ),
  ];
}

function compareResource(stored: ResourceDocument, isWritten: boolean, namespace: string): Loss[] {
  const { kind, metadata } = stored;
  const report = (...advice: Advice): Loss[] => [lossOf(titleOf(stored), advice)];
  const isImported = metadata.labels?.[ORIGIN_LABEL] === "consul";
  if (isWritten)
    return isImported
      ? []
      : report(
          "differs",
          "applying replaces this hand-written resource",
          "merge or rename it first",
        );
  const isAllow =
    kind === "AuthorizationPolicy" &&
    ((stored.spec as AuthorizationPolicySpec).action ?? "ALLOW") === "ALLOW";
  if (isImported && metadata.namespace === namespace)
    return report(
      isAllow ? "opens" : "differs",
      "an earlier import wrote this resource, and this import does not",
      `meshctl delete ${kind.toLowerCase()} ${metadata.name} -n ${namespace}`,
    );
  return isAllow && [namespace, ROOT_NAMESPACE].includes(metadata.namespace)
    ? report("opens", "this ALLOW policy adds its callers to the imported ones", "check its rules")
    : [];
}

function compareWorkload(
  workload: ResourceDocument,
  expected: ReadonlyMap<string, ExpectedService>,
  isWide: boolean,
): Loss[] {
  const { serviceAccount, services = [], process } = readWorkload(workload);
  const found: Loss[] = [];
  const report = (path: string, ...advice: Advice): void =>
    void found.push(lossOf(titleOf(workload), advice, path));
  if (
    expected.get(serviceAccount)?.needsLabel &&
    workload.metadata.labels?.["app"] !== serviceAccount
  )
    report(
      "metadata.labels",
      "differs",
      "imported resources select this Workload by a label that it lacks",
      `add \`app: ${serviceAccount}\``,
    );
  if (isWide && process?.agent && !expected.has(serviceAccount))
    report(
      "spec.process",
      "refuses",
      `the import does not know this gateway, and the policy ${NAMESPACE_POLICY} refuses its clients`,
      "write an ALLOW policy for it, or import with --scope services",
    );
  for (const [i, { name, ports }] of services.entries()) {
    const path = `spec.services[${i}]`;
    const wanted = expected.get(name);
    if (wanted === undefined && isWide)
      report(
        path,
        "refuses",
        `the import does not know ${name}, and the policy ${NAMESPACE_POLICY} applies to it`,
        "write an ALLOW policy for it, or import with --scope services",
      );
    if (wanted !== undefined && serviceAccount !== name)
      report(
        "spec.serviceAccount",
        "opens",
        `${name} uses the account ${serviceAccount}, so it gets that account's rights and avoids its own denies`,
        `give it a Workload with the service account ${name}`,
      );
    const protocol = wanted?.protocol;
    if (protocol && !ports.some((port) => isSameProtocol(port.protocol ?? "", protocol)))
      report(path, "differs", `no port has the protocol ${protocol}`, "declare it on the port");
  }
  return found;
}
