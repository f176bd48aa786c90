// Stores the results of `meshctl adopt --observe`, one file per host in the state directory, and
// computes the adoption proposal from them.
// Observations are large and change every minute, so they stay out of the store, where every write
// is a version for all agents. A host sends its observation to each server.
import { existsSync, mkdirSync, readdirSync, readFileSync, rmSync } from "node:fs";
import { join } from "node:path";
import { type Observation, parseObservation } from "#agent/api/operator/observation.ts";
import type { ProposalView } from "#agent/api/operator/proposal.ts";
import { DEFAULT_NAMESPACE } from "#agent/api/schema/constants.ts";
import { writeAtomicSync } from "#agent/io/atomic-file.ts";
import { type ProposalOptions, propose } from "#agent/policy/adopt/proposal.ts";
import { SharedAccounts } from "#agent/policy/adopt/shared-accounts.ts";
import { writeProposal } from "#agent/policy/adopt/write.ts";
import { undeclaredServices } from "#registry/model/undeclared-services.ts";
import type { HostRecord, MeshState } from "#registry/store/store.ts";

type Proposed = Omit<ProposalView, "yaml" | "warnings">;

export class Observations {
  readonly #directory: string;
  /** Cached because open dashboards poll every few seconds. */
  #cached: { readonly key: string; readonly view: Proposed } | undefined;

  constructor(stateDir: string) {
    this.#directory = join(stateDir, "observations");
  }

  /** Replaces the host's earlier observation, and deletes those of hosts that are not among `members`. */
  save(host: HostRecord, seen: Observation, members: readonly HostRecord[]): void {
    const path = this.#pathOf(host);
    mkdirSync(this.#directory, { recursive: true, mode: 0o700 });
    const text = `${membershipOf(host)}\n${JSON.stringify({ ...seen, host: host.name })}`;
    writeAtomicSync(path, text);
    this.#cached = undefined;
    const wanted = new Set([host, ...members].map((one) => this.#pathOf(one)));
    for (const file of readdirSync(this.#directory).map((name) => join(this.#directory, name)))
      if (!wanted.has(file)) rmSync(file, { force: true });
  }

  /** Computes the proposal from the observations of the mesh's hosts. `shared`: see AccountOptions. */
  proposal(state: MeshState, shared: readonly string[] = []): ProposalView {
    const { hosts, resources } = state;
    const reserved = undeclaredServices(state).map(({ name }) => name);
    const members = hosts.map((one) => [one.name, membershipOf(one), one.addresses]);
    const grants = hosts.map(({ name, serviceAccounts }) => ({ host: name, serviceAccounts }));
    const options = { reserved, shared, grants };
    const key = JSON.stringify([members, options]);
    if (this.#cached?.key !== key) this.#cached = { key, view: this.#propose(hosts, options) };
    const { view } = this.#cached;
    const used = new SharedAccounts(
      grants,
      view.workloads.length === 0 ? [] : resources.map(({ document }) => document),
    );
    const warnings = view.workloads.flatMap(({ hosts: names, account }) =>
      names.flatMap((host) => used.warning(host, `${DEFAULT_NAMESPACE}/${account}`) ?? []),
    );
    return { ...view, warnings, yaml: writeProposal(view, view.observed, warnings) };
  }

  #propose(hosts: readonly HostRecord[], options: ProposalOptions): Proposed {
    const owners = new Map(hosts.flatMap((host) => host.addresses.map((one) => [one, host.name])));
    const seen = hosts.flatMap((host) => this.#read(host) ?? []);
    // A host that claimed another host's address would be credited with that host's connections.
    const trusted = seen.map((one) => ({
      ...one,
      addresses: one.addresses.filter((address) => (owners.get(address) ?? one.host) === one.host),
    }));
    const proposal = propose(trusted, options);
    const observed = trusted.map(({ host, from, until, warnings }) => ({
      host,
      from,
      until,
      warnings,
    }));
    return { ...proposal, observed };
  }

  /** Undefined: there is none, or it belongs to an earlier host of this name. */
  #read(host: HostRecord): Observation | undefined {
    const path = this.#pathOf(host);
    if (!existsSync(path)) return undefined;
    const [membership, text = ""] = readFileSync(path, "utf8").split("\n");
    const parsed = parseObservation(text);
    return parsed.ok && membership === membershipOf(host) ? parsed.value : undefined;
  }

  #pathOf({ name }: HostRecord): string {
    return join(this.#directory, `${encodeURIComponent(name)}.json`);
  }
}

const membershipOf = ({ memberSinceMs }: HostRecord): string => `${memberSinceMs}`;
