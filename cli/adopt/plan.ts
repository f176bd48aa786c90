// Splits a proposal into steps that each change one host. Pure. The steps lead from the mesh's
// current state to exactly the file, so a second run resumes.
//
// Clients get their identities first, because the policies admit them by name. Then each Workload's
// first host is adopted service by service. Its other hosts get all services in one step each,
// because the hosts of a Workload share its list of services. waves.ts decides which steps run at once.

import {
  canonicalJson,
  readWorkload,
  readWorkloadGroup,
  refOf,
  titleOf,
} from "#agent/api/resource.ts";
import type { ResourceDocument } from "#agent/api/schema/document.ts";
import type { StepChecks, StepRequest } from "#agent/api/session/adoption.ts";
import { hostLabel } from "#agent/api/session/mesh-wire.ts";
import { CommandFailure } from "#cli/base/failure.ts";
import {
  hasSameContent,
  isClientWithin,
  isWithin,
  isWorkload,
  servicesOf,
  within,
} from "./content.ts";
import {
  accountOf,
  accountsIn,
  allowRules,
  checksOf,
  hostsOf,
  type Neighbours,
  type Service,
} from "./step-checks.ts";

export type Timing = Pick<StepChecks, "withinMs" | "watchMs" | "ignoresTraffic">;

const POLICY_KINDS = ["AuthorizationPolicy", "PeerAuthentication"];
const COMPARE =
  "compare with `meshctl diff -f FILE` (`meshctl adopt > FILE` saves the server's proposal)";
const isSame = (a: unknown, b: unknown): boolean => canonicalJson(a) === canonicalJson(b);

/** Throws a CommandFailure if a step would overwrite a stored resource, or needs a host that is not connected. */
export function planSteps(
  proposed: readonly ResourceDocument[],
  stored: readonly ResourceDocument[],
  addresses: Neighbours["addresses"],
  timing: Timing,
): readonly StepRequest[] {
  const wanted = proposed.filter((document) => !isDeclaredClient(document, stored));
  const workloads = wanted.filter(isWorkload);
  const plan = new Plan(wanted, stored, addresses, timing);
  for (const document of wanted) plan.check(document);
  for (const document of wanted) if (!plan.has(document)) checkReach(document, wanted, stored);
  for (const workload of workloads) if (plan.isCaller(workload)) plan.addIdentities(workload);
  for (const workload of workloads) plan.addServices(workload);
  for (const workload of workloads) plan.addLabels(workload);
  const left = wanted.find((document) => !plan.has(document));
  if (left !== undefined)
    throw new CommandFailure(
      `${titleOf(left)} differs from the mesh's, and no step of one host changes it`,
      `${COMPARE}; then apply that resource with \`meshctl apply\``,
    );
  return plan.steps;
}

/**
 * A proposal omits ports that are already declared, so it lists their Workload as a mere client. If
 * the stored Workload contains all of that, no step is needed.
 */
const isDeclaredClient = (
  document: ResourceDocument,
  stored: readonly ResourceDocument[],
): boolean =>
  isWorkload(document) &&
  servicesOf(document).length === 0 &&
  stored.some(
    (one) =>
      refOf(one) === refOf(document) && servicesOf(one).length > 0 && isWithin(document, one),
  );

/**
 * Hosts choose the names in a proposal. Throws if a name would open, close or join an app that the
 * steps neither list nor probe.
 */
function checkReach(
  document: ResourceDocument,
  wanted: readonly ResourceDocument[],
  stored: readonly ResourceDocument[],
): void {
  const placeholders = wanted
    .filter(isWorkload)
    .flatMap((one) => hostsOf(one).map((host) => placeholderOf(one, host)));
  const own = new Set([...wanted, ...placeholders].map(refOf));
  for (const other of stored) {
    if (own.has(refOf(other)) || other.metadata.namespace !== document.metadata.namespace) continue;
    const overlap = isWorkload(document)
      ? sharedService(document, other)
      : selectsApp(document, other) && "it also selects";
    if (overlap)
      throw new CommandFailure(
        `cannot adopt ${titleOf(document)}: ${overlap} ${titleOf(other)}`,
        "change the name or label in the file (`meshctl adopt > mesh.yaml`), or apply that resource with `meshctl apply`",
      );
  }
}

function sharedService(workload: ResourceDocument, other: ResourceDocument): string | undefined {
  if (!isWorkload(other) || accountOf(other) === accountOf(workload)) return undefined;
  const names = servicesOf(other).map(({ name }) => name);
  const shared = servicesOf(workload).find(({ name }) => names.includes(name));
  return shared && `it would receive calls for the service ${shared.name} of`;
}

function selectsApp(policy: ResourceDocument, other: ResourceDocument): boolean {
  if (other.kind !== "WorkloadGroup") return isWorkload(other) && selects(policy, other);
  const { template, metadata } = readWorkloadGroup(other);
  const labels = { ...template.labels, ...metadata?.labels };
  return selects(policy, { ...other, metadata: { ...other.metadata, labels } });
}

class Plan {
  readonly steps: StepRequest[] = [];
  /** The mesh after the steps so far. */
  readonly #mesh: Map<string, ResourceDocument>;
  readonly #wanted: readonly ResourceDocument[];
  readonly #neighbours: Neighbours;
  readonly #timing: Timing;

  constructor(
    wanted: readonly ResourceDocument[],
    stored: readonly ResourceDocument[],
    addresses: Neighbours["addresses"],
    timing: Timing,
  ) {
    this.#mesh = new Map(stored.map((document) => [refOf(document), document]));
    this.#wanted = wanted;
    this.#neighbours = { workloads: [...wanted, ...stored].filter(isWorkload), addresses };
    this.#timing = timing;
  }

  has(document: ResourceDocument): boolean {
    const stored = this.#mesh.get(refOf(document));
    return stored !== undefined && hasSameContent(stored, document);
  }

  check(document: ResourceDocument): void {
    const stored = this.#mesh.get(refOf(document));
    const isPolicy = this.#wanted.some((one) => isWorkload(one) && selects(document, one));
    if (isWorkload(document) ? readWorkload(document).hostSelector !== undefined : !isPolicy)
      throw new CommandFailure(
        `cannot adopt ${titleOf(document)}: steps apply Workloads that list their hosts, and policies that select them`,
        "move it to another file, and apply that with `meshctl apply`",
      );
    if (stored !== undefined && !isWithin(stored, document) && !isClientWithin(stored, document))
      throw new CommandFailure(
        `${titleOf(document)} exists with other content, and \`meshctl adopt\` overwrites nothing`,
        `${COMPARE}; then merge the stored resource into the file, or rename the proposed one`,
      );
  }

  /** Whether a policy may admit the workload by its identity. */
  isCaller(workload: ResourceDocument): boolean {
    const names = (policy: ResourceDocument): boolean =>
      allowRules([policy]).some(
        (rule) =>
          accountsIn(rule, policy.metadata.namespace).includes(accountOf(workload)) ||
          rule.from?.some(({ source }) => source?.principals ?? source?.namespaces),
      );
    return servicesOf(workload).length === 0 || this.#wanted.some(names);
  }

  addIdentities(workload: ResourceDocument): void {
    for (const host of hostsOf(workload)) {
      const done = this.#hostsOf(workload);
      const placeholder = placeholderOf(workload, host);
      if (done.includes(host) || this.#hostsOf(placeholder).includes(host)) continue;
      if (done.length === 0 || servicesOf(workload).length === 0)
        this.#add(host, partOf(workload, [...done, host], []), []);
      else if (this.#mesh.has(refOf(placeholder)))
        throw new CommandFailure(
          `a step needs the name of ${titleOf(placeholder)}`,
          "rename a Workload",
        );
      else this.#add(host, placeholder, []);
    }
  }

  addServices(workload: ResourceDocument): void {
    const all = servicesOf(workload);
    const [first = "", ...later] = new Set([...this.#hostsOf(workload), ...hostsOf(workload)]);
    for (const service of this.#hostsOf(workload).length > 1 ? [] : all) {
      const done = servicesOf(this.#mesh.get(refOf(workload)));
      const had = done.find(({ name }) => name === service.name)?.ports ?? [];
      const ports = service.ports.filter((one) => !had.some((old) => isSame(old, one)));
      if (ports.length === 0) continue;
      const next = all.flatMap((one) =>
        one === service ? one : done.filter(({ name }) => name === one.name),
      );
      this.#add(first, partOf(workload, [first], next), [{ ...service, ports }]);
    }
    if (!within(all, servicesOf(this.#mesh.get(refOf(workload))))) return;
    for (const host of later) {
      const done = this.#hostsOf(workload);
      if (!done.includes(host)) this.#add(host, partOf(workload, [...done, host], all), all);
    }
  }

  /** Adds a step for a stored client that lacks only labels. */
  addLabels(workload: ResourceDocument): void {
    const stored = this.#mesh.get(refOf(workload));
    const [host] = hostsOf(workload);
    if (stored === undefined || host === undefined || this.has(workload)) return;
    if (hasSameContent({ ...stored, metadata: workload.metadata }, workload))
      this.#add(host, workload, []);
  }

  #hostsOf(workload: ResourceDocument): readonly string[] {
    const stored = this.#mesh.get(refOf(workload));
    return stored !== undefined && accountOf(stored) === accountOf(workload) ? hostsOf(stored) : [];
  }

  /** `services` are those that are new on the host. */
  #add(host: string, workload: ResourceDocument, services: readonly Service[]): void {
    if (!this.#neighbours.addresses.has(host))
      throw new CommandFailure(
        `${titleOf(workload)} runs on ${host}, whose agent is not connected`,
        `retry when \`meshctl status\` shows it as connected, let it join (\`meshctl host token create --host ${host}\`), or remove it from the file`,
      );
    const { name, namespace } = workload.metadata;
    const placeholder = placeholderOf(workload, host);
    const hasPlaceholder =
      this.#hostsOf(placeholder).join() === host &&
      servicesOf(this.#mesh.get(refOf(placeholder))).length === 0;
    const policies = this.#wanted.filter((one) => selects(one, workload));
    // A port's policies are applied in the same step that declares it.
    const put = [
      workload,
      ...(services.length === 0 ? [] : policies.filter((one) => !this.has(one))),
    ];
    this.steps.push({
      host,
      put,
      remove: hasPlaceholder ? [placeholder.metadata.name] : [],
      ...this.#timing,
      workload: { namespace, name, serviceAccount: readWorkload(workload).serviceAccount },
      isNewCaller: !hasPlaceholder && !this.#hostsOf(workload).includes(host),
      ...checksOf({ host, namespace, services }, policies, this.#neighbours),
    });
    if (hasPlaceholder) this.#mesh.delete(refOf(placeholder));
    for (const document of put) this.#mesh.set(refOf(document), document);
  }
}

/** The Workload restricted to some of its hosts (in the file's order) and some of its services. */
function partOf(
  workload: ResourceDocument,
  hosts: readonly string[],
  services: readonly Service[],
): ResourceDocument {
  const { services: _, ...rest } = readWorkload(workload);
  const spec = { ...rest, hosts: hostsOf(workload).filter((one) => hosts.includes(one)) };
  return { ...workload, spec: services.length === 0 ? spec : { ...spec, services } };
}

/** A temporary Workload that gives a host the identity until the host also gets the services. */
function placeholderOf(workload: ResourceDocument, host: string): ResourceDocument {
  const label = hostLabel(host);
  const name = `${workload.metadata.name.slice(0, 59 - label.length)}-on-${label}`;
  return { ...partOf(workload, [host], []), metadata: { ...workload.metadata, name } };
}

export function selects(policy: ResourceDocument, { metadata }: ResourceDocument): boolean {
  if (!POLICY_KINDS.includes(policy.kind) || policy.metadata.namespace !== metadata.namespace)
    return false;
  const { selector } = policy.spec as { selector?: { matchLabels?: Record<string, string> } };
  const labels = Object.entries(selector?.matchLabels ?? {});
  return labels.length > 0 && labels.every(([name, value]) => metadata.labels?.[name] === value);
}
