// Determines the workload and the identity that a client's processes have after a change. They keep
// running when their Workload is deleted or leaves their host, and then use the host's identity.

import type { CallGroup, ConnectionAttributes } from "#agent/api/messages/call-record.ts";
import { qualifiedNameOf, readWorkload } from "#agent/api/resource.ts";
import type { ResourceDocument } from "#agent/api/schema/document.ts";
import { hostIdentity, spiffeIdOf } from "#agent/api/schema/spiffe.ts";
import { isSameJson } from "#agent/base/same-json.ts";
import type { Versions } from "#registry/changes/plan/change.ts";

interface Client {
  /** As in ConnectionAttributes. */
  readonly workload: string;
  readonly identity: string;
  /** The new service account, if the host has no grant for it. */
  readonly missingGrant: string | undefined;
}

export class ChangedClients {
  /** True if some processes get another identity. */
  readonly changesIdentity: boolean = false;
  /** By host and former workload. */
  readonly #successors = new Map<string, Client>();
  /** By former identity, alone and with each address of its hosts. */
  readonly #identities = new Map<string, Set<string>>();

  constructor({ before, after }: Versions) {
    const { trustDomain } = before.mesh;
    const isChanged = (host: string) =>
      !isSameJson(before.publication.workloadsOn(host), after.publication.workloadsOn(host));
    // Otherwise each client is its own successor.
    if (!before.state.hosts.some(({ name }) => isChanged(name))) return;
    for (const { name: host, addresses, serviceAccounts } of before.state.hosts) {
      const clientOf = (document: ResourceDocument | undefined): Client => {
        if (document === undefined)
          return {
            workload: "",
            identity: hostIdentity(trustDomain, host),
            missingGrant: undefined,
          };
        const { namespace } = document.metadata;
        const { serviceAccount } = readWorkload(document);
        const account = `${namespace}/${serviceAccount}`;
        return {
          workload: qualifiedNameOf(document),
          identity: spiffeIdOf({ trustDomain, namespace, serviceAccount }),
          missingGrant: serviceAccounts.includes(account) ? undefined : account,
        };
      };
      const remaining = after.publication.workloadsOn(host);
      for (const document of before.publication.workloadsOn(host)) {
        const old = clientOf(document);
        const next = successorOf(document, remaining);
        // A gateway that leaves a host makes no more calls there.
        if (old.missingGrant || (next === undefined && readWorkload(document).process.agent))
          continue;
        const now = clientOf(next);
        this.#successors.set(`${host} ${old.workload}`, now);
        this.changesIdentity ||= now.identity !== old.identity;
        for (const key of [
          old.identity,
          ...addresses.map((address) => `${old.identity} ${address}`),
        ])
          this.#identities.set(key, (this.#identities.get(key) ?? new Set()).add(now.identity));
      }
    }
  }

  /** The successor of the local workload of a call that `host` recorded. */
  successor(host: string, { workload }: ConnectionAttributes): Client | undefined {
    return this.#successors.get(`${host} ${workload}`);
  }

  /** The groups, each with the local workload that has its calls after the change. */
  withSuccessors(host: string, groups: readonly CallGroup[]): CallGroup[] {
    return groups.map(({ connection, calls }) => {
      const { workload } = this.successor(host, connection) ?? connection;
      return { connection: { ...connection, workload }, calls };
    });
  }

  /** The possible identities of a call's client. Several Workloads may share the recorded one. */
  identities({ caller, source }: ConnectionAttributes): readonly (string | undefined)[] {
    const known = this.#identities.get(`${caller} ${source}`) ?? this.#identities.get(caller ?? "");
    return [...(known ?? [caller])];
  }
}

function successorOf(document: ResourceDocument, remaining: readonly ResourceDocument[]) {
  if (remaining.includes(document)) return document;
  const { process } = readWorkload(document);
  return (
    remaining.find((next) => qualifiedNameOf(next) === qualifiedNameOf(document)) ??
    remaining.find((next) => isSameJson(readWorkload(next).process, process)) ??
    remaining.find((next) => !process.agent && readWorkload(next).process.others)
  );
}
