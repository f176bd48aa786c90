// Drives a root rotation. It runs on every server: each write names the record that it replaces, so
// only one server's transition succeeds. roots-record.ts has the phases.

import { RESTORE_PENDING } from "#agent/api/operator/restore.ts";
import type { RotationRequest, RotationStatus } from "#agent/api/operator/rotation.ts";
import { REFRESH_SECONDS } from "#agent/api/security/svid.ts";
import type { CaWarning } from "#agent/api/session/session.ts";
import type { TrustUpdate } from "#agent/api/session/trust.ts";
import { messageOf } from "#agent/base/errors.ts";
import { PeriodicTask } from "#agent/base/periodic-task.ts";
import { err, ok, type Result } from "#agent/base/result.ts";
import type { RuntimeDeps } from "#agent/base/runtime-deps.ts";
import { Serial } from "#agent/base/serial.ts";
import { CaChain } from "#registry/ca/ca-chain.ts";
import { lifetimeMsOf } from "#registry/ca/ca-expiry.ts";
import type { Ca } from "#registry/ca/ca-files.ts";
import type { Issuer } from "#registry/ca/issuer.ts";
import type { OtherServers } from "#registry/peers/other-servers.ts";
import type { Hub } from "#registry/push/hub.ts";
import type { Access, AccessRows, Store } from "#registry/store/store.ts";
import { progressOf } from "./progress.ts";
import { abort, advance, resume, skip, start, type Transition } from "./roots-record.ts";
import type { SharedRoots } from "./shared-roots.ts";

const POLL_MS = { rotating: 500, idle: 5_000 };
/**
 * A confirmed phase lasts this much longer. Data threads, old agent processes and `--output-certs`
 * receive a host's keys after it has confirmed, and handshakes with the previous ones must end.
 */
const SETTLE_MS = 5_000;
/** Covers an HTTP cache, the client's interval and one failed fetch. An https_spiffe client cannot catch up later. */
const BUNDLE_CLIENTS_MS = 3_000 * REFRESH_SECONDS;
const STUCK_MS = 3_600_000;

interface RotationConfig {
  /** Names of the store's signing keys. A compromise deletes them, and their owners create new ones. */
  readonly signingSecrets: readonly string[];
}

interface RotationDeps extends Pick<Store, "changeAccess" | "state">, RuntimeDeps {
  readonly roots: SharedRoots;
  readonly issuer: Issuer;
  readonly hub: Hub;
  readonly others: OtherServers;
  /** Resolves once this server has followed the issuer with its own certificate and files. */
  untilSwitched(): Promise<unknown>;
  /** The rows that end all tokens and sessions after a compromise. */
  revokeAccess(access: Access): AccessRows;
  /** Called on the server that has stored those rows. */
  onAccessRevoked(): Promise<unknown>;
}

export class RootRotation {
  readonly #config: RotationConfig;
  readonly #deps: RotationDeps;
  readonly #serial = new Serial();
  readonly #task: PeriodicTask;
  #isRunning = false;
  #failure: string | undefined;
  /** When this server first saw the phase confirmed; monotonic. */
  #confirmed: { readonly sequence: number; readonly atMs: number } | undefined;

  constructor(config: RotationConfig, deps: RotationDeps) {
    this.#config = config;
    this.#deps = deps;
    deps.hub.publishTrust(this.update);
    this.#task = new PeriodicTask({ everyMs: () => this.#pollMs }, deps, () =>
      this.#serial.run(() => this.#reconcile()).catch((cause) => this.#report(cause)),
    );
  }

  get update(): TrustUpdate {
    return this.#deps.roots.updateFor(this.#deps.hub.latest?.hosts.length ?? 0);
  }

  get warnings(): readonly CaWarning[] {
    const { phase, sinceMs = 0 } = this.#deps.roots.record;
    if (phase === undefined || this.#deps.clock.wallMs() - sinceMs < STUCK_MS) return [];
    const message = `the root rotation has been in phase ${phase} since ${new Date(sinceMs).toISOString()}`;
    return [
      {
        message,
        hint: "Run `meshctl ca rotate --status` on a config server to see the hosts that lag.",
      },
    ];
  }

  /** Call once the other servers are known. */
  start(): void {
    this.#isRunning = true;
    this.reload();
    this.#task.start();
  }

  async stop(): Promise<void> {
    this.#isRunning = false;
    this.#task.stop();
    await this.#serial.idle();
  }

  /** Call after another server's write. */
  reload(): void {
    if (!this.#isRunning) return;
    this.#serial.run(() => this.#load()).catch((cause: unknown) => this.#report(cause));
  }

  status(): Promise<RotationStatus> {
    return progressOf(this.#deps.roots.record, this.#deps);
  }

  /** The error is a sentence for the operator. Rejects if the store is unavailable. */
  request(request: RotationRequest): Promise<Result<void, string>> {
    return this.#serial.run(async () => {
      await this.#load();
      const transition = await this.#transitionOf(request);
      if (!transition.ok) return transition;
      const isStored = await this.#commit(
        transition.value,
        request.action === "start" && request.mode === "compromised",
      );
      return isStored
        ? ok(undefined)
        : err("another server has just changed the rotation: run the command again");
    });
  }

  async #transitionOf(request: RotationRequest): Promise<Result<Transition, string>> {
    const { roots, issuer, clock } = this.#deps;
    const deps = { issuer, nowMs: clock.wallMs() };
    if (request.action === "abort") return abort(roots.record, deps);
    if (request.action === "skip") return skip(roots.record, request.hosts);
    if (request.action !== "start") return resume(roots.record);
    // Hosts' evidence needs the backup's root and revocation key.
    if (this.#deps.hub.isRestorePending) return err(RESTORE_PENDING);
    const refusal = await this.#refusalOf(request.ca);
    const started = refusal === undefined ? await start(roots.record, request, deps) : err(refusal);
    if (!started.ok || request.mode !== "planned" || !(await this.#hasBundleClients()))
      return started;
    const record = { ...started.value.record, notBeforeMs: deps.nowMs + BUNDLE_CLIENTS_MS };
    return ok({ ...started.value, record });
  }

  /** Those that cannot confirm a root. A partner that is a mesh does (progress.ts). */
  async #hasBundleClients(): Promise<boolean> {
    const { resources } = await this.#deps.state();
    return resources.some(({ document: { spec } }) =>
      ["workloadApi", "bundleEndpoint"].some((field) => Object.hasOwn(spec ?? {}, field)),
    );
  }

  /** The new chain is not renewed during a rotation, and all certificates under it would expire with it. */
  async #abortIfExpiring(): Promise<boolean> {
    const { roots, issuer, clock } = this.#deps;
    const [{ record }, nowMs] = [roots, clock.wallMs()];
    const aborted = abort(record, { issuer, nowMs });
    if (record.next === undefined || !aborted.ok) return false;
    const { root, intermediate } = record.next;
    const { notAfterMs } = new CaChain(issuer.trustDomain, root.certificatePem, intermediate);
    const marginMs = Math.min(
      issuer.leafLifetimeMs,
      lifetimeMsOf(intermediate, root.certificatePem) / 4,
    );
    if (notAfterMs - nowMs > marginMs || issuer.notAfterMs <= notAfterMs) return false;
    const action = `${aborted.value.action}, because the new chain expires soon`;
    await this.#commit({ ...aborted.value, action });
    return true;
  }

  async #refusalOf({ root, intermediate }: Ca): Promise<string | undefined> {
    const { issuer, clock } = this.#deps;
    const refusal = await Promise.try(() =>
      new CaChain(issuer.trustDomain, root.certificatePem, intermediate).refusalAt(clock.wallMs()),
    ).catch(() => "malformed");
    return refusal && `hosts would reject the new chain (${refusal}): rotate to a valid one`;
  }

  get #pollMs(): number {
    return this.#deps.roots.record.phase === undefined ? POLL_MS.idle : POLL_MS.rotating;
  }

  async #load(): Promise<void> {
    const { roots, hub } = this.#deps;
    const before = roots.record.sequence;
    await roots.load();
    if (roots.record.sequence === before) return;
    hub.publishTrust(this.update);
    if (this.#isRunning) this.#task.schedule(this.#pollMs);
  }

  get #isWaiting(): boolean {
    const { roots, hub, clock } = this.#deps;
    const { isPaused, notBeforeMs = 0, skipped } = roots.record;
    // The backup may lack hosts, so only an operator's --skip ends a phase.
    return isPaused || clock.wallMs() < notBeforeMs || (hub.isRestorePending && !skipped?.length);
  }

  async #reconcile(): Promise<void> {
    await this.#load();
    const {
      roots: { record },
      issuer,
      clock,
    } = this.#deps;
    const { sequence, phase, current, next } = record;
    if (current?.root.keyPem !== undefined && !issuer.hasRootKey) {
      // `meshctl ca move-root-key` has run on this server.
      const moved = {
        ...record,
        current: { ...current, root: { certificatePem: current.root.certificatePem } },
      };
      await this.#commit({ record: moved, action: "remove the root key from the store" });
      return;
    }
    if (phase === undefined || (await this.#abortIfExpiring()) || this.#isWaiting) return;
    const { lagging, laggingServers } = await this.status();
    if (laggingServers.length > 0 || lagging.some(({ isSkipped }) => !isSkipped)) return;
    if (this.#confirmed?.sequence !== sequence) this.#confirmed = { sequence, atMs: clock.nowMs() };
    if (next !== undefined && clock.nowMs() - this.#confirmed.atMs < SETTLE_MS) return;
    // The new chain may have expired while the rotation waited.
    const refusal = next && phase !== "revert" ? await this.#refusalOf(next) : undefined;
    if (refusal !== undefined) throw new Error(refusal);
    await this.#commit(await advance(record, { issuer, nowMs: clock.wallMs() }));
  }

  async #commit({ record, action }: Transition, isCompromised = false): Promise<boolean> {
    const { roots, changeAccess, log } = this.#deps;
    const changed = await changeAccess(
      roots.changeTo(record, (access) => {
        if (!isCompromised) return { actions: [action] };
        const rows = this.#deps.revokeAccess(access);
        const removeSecrets = [
          ...new Set([...(rows.removeSecrets ?? []), ...this.#config.signingSecrets]),
        ];
        return { ...rows, removeSecrets, actions: [action] };
      }),
    );
    if (changed.ok) log.info("the mesh's roots changed", { action });
    await this.#load();
    await this.#deps.untilSwitched();
    if (changed.ok && isCompromised) await this.#deps.onAccessRevoked();
    this.#failure = undefined;
    return changed.ok;
  }

  #report(error: unknown): void {
    const cause = messageOf(error);
    if (cause !== this.#failure)
      this.#deps.log.warn("cannot update the mesh's roots; retrying", { cause });
    this.#failure = cause;
  }
}
