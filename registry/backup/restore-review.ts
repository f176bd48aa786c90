// The state of a restored server, from its new epoch to an operator's confirmation
// (docs/design/trust.md).
//
//   new epoch --> pending: hosts get nothing, and send evidence --confirm(id of the findings)--> serving
//
// The store holds only the pending mark. Hosts repeat their evidence to each server, also after its restart.
import { REGISTRY_SOURCE } from "#agent/api/operator/discovered.ts";
import type { SourceStatus } from "#agent/api/operator/operator-api.ts";
import type {
  ConfirmRequest,
  PendingRestore,
  RestoreFinding,
  RestoreReview,
} from "#agent/api/operator/restore.ts";
import type { Clock } from "#agent/base/clock.ts";
import { err, ok, type Result } from "#agent/base/result.ts";
import { sha256Hex } from "#agent/io/sha256.ts";
import type { Mesh } from "#registry/changes/mesh.ts";
import { LOCAL_OPERATOR } from "#registry/http/require-operator.ts";
import type { SecretCipher } from "#registry/keys/secret-cipher.ts";
import type { Announcer } from "#registry/peers/announcer.ts";
import type { Hub } from "#registry/push/hub.ts";
import type { SharedRoots } from "#registry/rotation/shared-roots.ts";
import { PENDING_RESTORE } from "#registry/store/rollback.ts";
import type { MeshState, Store } from "#registry/store/store.ts";
import { Evidence } from "./evidence.ts";
import { planHosts } from "./host-findings.ts";
import { resourceFindings } from "./resource-findings.ts";
import { planRollouts } from "./rollout-findings.ts";
import { rootFindings } from "./root-findings.ts";
import { reinstate, suspendedIn } from "./suspension.ts";

const ID_CHARS = 12;
const NO_REPORT = "has not reported: it is off, unreachable, or was removed";

export interface ReviewDeps {
  readonly store: Store;
  readonly mesh: Mesh;
  readonly hub: Hub;
  readonly roots: SharedRoots;
  readonly cipher: SecretCipher;
  readonly announcer: Pick<Announcer, "hasReplied">;
  /** Stores the revocations that hosts have handed back. */
  readonly revocations: { reconcile(): Promise<void> };
  readonly clock: Clock;
  sources(state: MeshState): readonly SourceStatus[];
}

export class RestoreReviewer {
  readonly #deps: ReviewDeps;
  #mark: string | undefined;
  #evidence: Evidence | undefined;

  constructor(deps: ReviewDeps) {
    this.#deps = deps;
  }

  /** Undefined: no restore is pending. */
  async evidence(): Promise<Evidence | undefined> {
    const { store, cipher } = this.#deps;
    const mark = (await store.secret(PENDING_RESTORE))?.sealed;
    if (mark === undefined) this.#evidence = undefined;
    else if (mark !== this.#mark)
      this.#evidence = new Evidence(JSON.parse(cipher.open(PENDING_RESTORE, mark) ?? ""));
    this.#mark = mark;
    return this.#evidence;
  }

  async review(): Promise<RestoreReview> {
    const { store, cipher } = this.#deps;
    const suspended = suspendedIn(await store.access(), cipher);
    return {
      pending: (await this.#plan())?.pending,
      suspended: suspended.map(({ name, detail }) => ({ name, detail })),
    };
  }

  /** The error is a message for the operator. The pending mark ends last, so a failure is safe. */
  async confirm({ id, reinstate: names }: ConfirmRequest): Promise<Result<unknown, string>> {
    const { store, mesh, cipher, clock } = this.#deps;
    const checked = reinstate(names, await store.access(), cipher);
    if (!checked.ok) return checked;
    const recovered = id === undefined ? ok([]) : await this.#recover(id);
    if (!recovered.ok) return recovered;
    return mesh.changeAccess((access) => {
      const rows = reinstate(names, access, cipher);
      if (!rows.ok) return rows;
      return ok({
        ...rows.value,
        removeSecrets: id === undefined ? [] : [PENDING_RESTORE],
        user: LOCAL_OPERATOR,
        actions: [...recovered.value, ...names.map((name) => `reinstate ${name}`)],
        atMs: clock.wallMs(),
      });
    });
  }

  /** Stores the hosts' records and the Rollouts' statuses, and returns the confirmation's audit lines. */
  async #recover(id: string): Promise<Result<string[], string>> {
    const plan = await this.#plan();
    if (plan === undefined) return err("no restore is pending");
    const { pending, change, hosts, rollouts } = plan;
    if (this.#deps.hub.revocations.returned.length > 0)
      return err("some revocations of hosts are not stored yet: see the server's log");
    if (pending.id !== id) return err("the findings have changed since that review");
    // A revocation in between must not be overwritten.
    const changed = await this.#deps.mesh.changeHosts(LOCAL_OPERATOR, (now) =>
      JSON.stringify(now) === JSON.stringify(hosts) ? change : undefined,
    );
    if (!changed.ok) {
      const reasons = changed.error.problems.map(({ reason }) => reason).join("; ");
      return err(`the hosts' records cannot be stored: ${reasons || "they have changed"}`);
    }
    for (const { name, stored, onHosts } of rollouts) {
      const updated = await this.#deps.mesh.updateRollout(name, LOCAL_OPERATOR, (_, now) =>
        now.sinceMs === stored.sinceMs ? onHosts : undefined,
      );
      if (!updated.ok) return err(`the status of Rollout ${name} cannot be stored: review again`);
    }
    const { restoredVersion, newestVersion, findings } = pending;
    return ok([
      `confirm the restore of version ${restoredVersion} with ${findings.length} findings; hosts had reached version ${newestVersion}`,
    ]);
  }

  async #plan() {
    const evidence = await this.evidence();
    if (evidence === undefined) return undefined;
    await this.#deps.revocations.reconcile();
    const state = await this.#deps.store.state();
    const { latest } = this.#deps.hub;
    const { findings: ofHosts, change } = planHosts(evidence, state);
    const known = [...state.hosts, ...change.putHosts].map(({ name }) => name);
    const gaps = [...new Set([...known, ...evidence.unproven.keys()])]
      .filter((name) => evidence.hosts.get(name)?.resources === undefined)
      .map(
        (name): RestoreFinding => ({
          subject: `host ${name}`,
          found: this.#whyNoEvidence(name, evidence),
          effect: known.includes(name)
            ? "it stays a member, and loses any newer resource"
            : "it must join again",
        }),
      );
    const findings = [...(latest ? resourceFindings(evidence, latest) : []), ...ofHosts, ...gaps];
    const rollouts = planRollouts(evidence, state);
    findings.push(...rollouts.map(({ finding }) => finding));
    findings.push(...rootFindings(evidence, this.#deps.roots.record));
    findings.push(...sourceFindings(this.#deps.sources(state)));
    findings.sort((a, b) => (a.subject + a.found < b.subject + b.found ? -1 : 1));
    // A host chooses the reason for its gap, and must not prevent a confirmation by changing it.
    const accepted = findings.map((one) => JSON.stringify(gaps.includes(one) ? one.subject : one));
    const pending: PendingRestore = {
      id: sha256Hex(accepted.sort().join()).slice(0, ID_CHARS),
      restoredVersion: evidence.restored.version,
      newestVersion: (evidence.newer[0]?.receipt ?? evidence.restored).version,
      findings,
    };
    return { pending, change, hosts: state.hosts, rollouts };
  }

  #whyNoEvidence(host: string, { unproven }: Evidence): string {
    const { announcer } = this.#deps;
    if (unproven.get(host) === "no_receipt") return "reports no configuration";
    if (unproven.has(host))
      return "has evidence under another mesh secret: the backup may predate `meshctl server rotate-secret`";
    if (announcer.hasReplied(host, "other_root"))
      return "trusts another root: restore a backup from after the CA's rotation, or join the host again";
    if (announcer.hasReplied(host, "connected")) return "uses another server: stop the old server";
    return NO_REPORT;
  }
}

/** The registry's own Consul holds the store, so the server reaches it. */
const sourceFindings = (sources: readonly SourceStatus[]): RestoreFinding[] =>
  sources
    .filter(({ name, state }) => state !== "synced" && name !== REGISTRY_SOURCE)
    .map(({ name }) => ({
      subject: `source ${name}`,
      found: "is not in sync: see `meshctl status`",
      effect: "hosts may get the backup's endpoints",
    }));
