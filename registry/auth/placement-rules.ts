// Limits a namespace writer's changes of a Workload's `hosts`. A host's grant of the service account
// is the admin's consent. The server cannot resolve users or cgroups, so any selector that may
// overlap another one needs an admin. Pure.

import { dynamicRangesOf } from "#agent/api/ironmesh/dynamic-ports.ts";
import type { WorkloadSpec } from "#agent/api/ironmesh/workload.ts";
import { qualifiedNameOf, readWorkload } from "#agent/api/resource.ts";
import type { ResourceDocument } from "#agent/api/schema/document.ts";
import { addTo } from "#agent/base/add-to.ts";
import { isInRanges } from "#agent/base/net/port-ranges.ts";
import { selectedPorts } from "#registry/delegation/claims.ts";
import { withGroupMembers } from "#registry/model/group-members.ts";
import { withSelectedHosts } from "#registry/model/selected-hosts.ts";
import type { MeshState } from "#registry/store/store.ts";
import type { Violation } from "./route-rules.ts";

type Processes = WorkloadSpec["process"];

/** Accounts that the host's own programs share. */
const SYSTEM_USERS = ["root", "daemon", "nobody", "ironmesh"];
const SYSTEM_UIDS = [0, 1, 65_534];
/** systemd.special(7). `user-UID.slice` holds a user's sessions. */
const SYSTEM_SLICE = /^(?:-|init|system|machine|capsule|user(?:-\d+)?)\.slice$/;
/** Lower ports may belong to root's programs, such as sshd. */
const UNPRIVILEGED_PORT_MIN = 1_024;

export class Placements {
  readonly #state: MeshState;
  #index: ReturnType<typeof indexHosts> | undefined;
  #selectedPorts: ReturnType<typeof indexSelectedPorts> | undefined;

  /** `state` is the one before the change. */
  constructor(state: MeshState) {
    this.#state = state;
  }

  /** The Workload's processes, ports and account must be the same in both versions. */
  *violations(before: ResourceDocument, after: ResourceDocument): Iterable<Violation> {
    const [old, now] = [new Set(readWorkload(before).hosts), new Set(readWorkload(after).hosts)];
    for (const host of old.symmetricDifference(now)) {
      const reason = now.has(host) ? this.#cannotAdd(before, host) : this.#cannotRemove(host);
      if (reason !== undefined) yield ["spec.hosts", reason];
    }
  }

  #host(name: string) {
    this.#index ??= indexHosts(this.#state);
    return this.#index.get(name);
  }

  /** TCP and UDP alike. Writers choose the labels, so every selector of the namespace counts. */
  #ports(workload: ResourceDocument): number[] {
    const { services = [], ports = {} } = readWorkload(workload);
    this.#selectedPorts ??= indexSelectedPorts(this.#state);
    return [
      ...services.flatMap((service) => service.ports.map((one) => one.targetPort ?? one.port)),
      ...Object.values(ports),
      ...(this.#selectedPorts.get(workload.metadata.namespace) ?? []),
    ];
  }

  /** The app would keep running outside all policies, with the identity of the host or of another Workload. */
  #cannotRemove(host: string): string | undefined {
    return this.#host(host) === undefined
      ? undefined
      : `remove ${host}, where the app would lose its identity and policies: drain it with \`meshctl host drain ${host} --workload\`, and remove it once the host has left the mesh`;
  }

  #cannotAdd(workload: ResourceDocument, name: string): string | undefined {
    const spec = readWorkload(workload);
    const account = `${workload.metadata.namespace}/${spec.serviceAccount}`;
    const host = this.#host(name);
    if (host?.serviceAccounts.includes(account) !== true)
      return `add ${name} without its grant (\`meshctl host grant add ${name} ${account}\`)`;
    if (!isDedicated(spec.process))
      return `add ${name}, where \`process\` may select the host's own programs`;
    const ports = this.#ports(workload);
    const privileged = ports.find((port) => port < UNPRIVILEGED_PORT_MIN);
    if (privileged !== undefined) return `add ${name}, where port ${privileged} may belong to root`;
    for (const other of host.workloads) {
      const [title, theirs] = [qualifiedNameOf(other), readWorkload(other)];
      if (title === qualifiedNameOf(workload)) continue;
      if (theirs.process.agent) return `add ${name}, whose ports belong to the gateway ${title}`;
      if (!areDisjoint(spec.process, theirs.process))
        return `add ${name}, where \`process\` may select processes of ${title}`;
      const [declared, dynamic] = [this.#ports(other), dynamicRangesOf(theirs.dynamicPorts)];
      const port = ports.find((one) => declared.includes(one) || isInRanges(dynamic, one));
      if (port !== undefined) return `add ${name}, where port ${port} may belong to ${title}`;
    }
    return undefined;
  }
}

function indexHosts(state: MeshState) {
  const byHost = new Map<string, ResourceDocument[]>();
  for (const { document } of withGroupMembers(withSelectedHosts(state)).resources)
    if (document.kind === "Workload")
      for (const host of readWorkload(document).hosts) addTo(byHost, host, document);
  return new Map(
    state.hosts.map(({ name, serviceAccounts: all, delegatedAccounts = [] }) => {
      // A writer can cause a delegated grant, so that is no admin's consent.
      const serviceAccounts = all.filter((one) => !delegatedAccounts.includes(one));
      return [name, { serviceAccounts, workloads: byHost.get(name) ?? [] }];
    }),
  );
}

/** An allowlist of the selectors that name one app. */
function isDedicated({ user, uid, slice, container }: Processes): boolean {
  if (user !== undefined) return !SYSTEM_USERS.includes(user);
  if (uid !== undefined) return !SYSTEM_UIDS.includes(uid);
  return slice === undefined ? container !== undefined : !SYSTEM_SLICE.test(slice);
}

function areDisjoint(own: Processes, other: Processes): boolean {
  if (own.container !== undefined)
    return !other.others && other.network === undefined && other.container !== own.container;
  if (other.container !== undefined || other.network !== undefined) return true;
  if (own.user !== undefined) return other.user !== undefined && other.user !== own.user;
  if (own.uid !== undefined) return other.uid !== undefined && other.uid !== own.uid;
  // `a-b.slice` is inside `a.slice`.
  const [a = "", b = ""] = [own, other].map(({ slice }) => slice?.replace(/\.slice$/, "-"));
  return other.slice !== "-.slice" && !a.startsWith(b) && !b.startsWith(a);
}

/** By namespace: the ports that its ServiceEntries and Sidecars give to the Workloads that they select. */
function indexSelectedPorts({ resources }: MeshState): ReadonlyMap<string, readonly number[]> {
  const found = new Map<string, number[]>();
  for (const { document } of resources)
    for (const port of selectedPorts(document)) addTo(found, document.metadata.namespace, port);
  return found;
}
