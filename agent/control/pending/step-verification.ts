// Verifies a step of `meshctl adopt` on the host that it changes: records a baseline, arms the
// auto-revert watchdog, applies the step, compares, then commits or undoes it.
//
// The host disarms before it reports `confirmed`, and the server commits a step only on that
// report. The server therefore never commits a step that the host has undone.
import { STEP_NOT_VERIFIED, undoAfterMs } from "#agent/api/session/adoption.ts";
import { err } from "#agent/base/result.ts";
import { uidOf } from "#agent/os/host/host-facts.ts";
import { listListening } from "#agent/os/host/listening.ts";
import { hostRunner } from "#agent/os/process/exec.ts";
import { undeclaredIn } from "#agent/redirect/deferred-ports.ts";
import { withRedirectLock } from "#agent/redirect/lock.ts";
import { guardOwnerConfigOf } from "#agent/redirect/redirect-input.ts";
import { arm } from "#agent/redirect/undo-arming.ts";
import {
  callUndo,
  isPending,
  leftMs,
  ruleOptionsOf,
  type UndoRecord,
} from "#agent/redirect/undo-records.ts";
import { appAddressesOf } from "./app-addresses.ts";
import {
  appCheck,
  type Check,
  Comparison,
  callerChecks,
  redirectCheck,
  routeCheck,
} from "./comparison.ts";
import { type RedirectView, report, type StepDeps, StepOver, type StepRun } from "./step-run.ts";
import { StepTraffic } from "./step-traffic.ts";

const UNDO_RECORD_POLL_MS = 200;
/**
 * A client's host that lacks the step still sends plaintext, which the policy would deny. So the
 * clients get this share of the step's time before plaintext is captured: 3 s by default.
 */
const LEAD_SHARE = 0.05;
const LEAD_MAX_MS = 5_000;
const UNVERIFIED =
  "no probe got a response before the step, so only `meshctl adopt promote ID` keeps it";

/** A reason to undo the step. */
class StepFailed extends Error {
  readonly notes: readonly string[];

  constructor(notes: readonly string[]) {
    super(notes.join("; "));
    this.notes = notes;
  }
}

const failIfAny = (notes: readonly string[]): void => {
  if (notes.length > 0) throw new StepFailed(notes);
};

export class StepVerification {
  readonly #run: StepRun;
  readonly #deps: StepDeps;
  #record: UndoRecord | undefined;
  #problemBefore: string | undefined;
  #defers = false;
  /** While `armed`, versions that contain the step may run but are not persisted. */
  state: "preparing" | "armed" | "confirmed" | "undone" = "preparing";

  constructor(run: StepRun, deps: StepDeps) {
    this.#run = run;
    this.#deps = deps;
  }

  /** Resolves when the step is committed or undone on this host. Never rejects. */
  async serve(): Promise<void> {
    const { log, client } = this.#deps;
    const { id } = this.#run.step;
    try {
      const notes = await this.#verify();
      await this.#deps.redirect?.endDeferral(); // root may confirm the step earlier
      await this.#commit();
      log.info("confirmed a step of `meshctl adopt`", { id });
      await this.#run.sendReport("confirmed", notes);
    } catch (cause) {
      if (this.state === "confirmed") return; // the server's next version decides
      const notes = cause instanceof StepFailed ? cause.notes : [String(cause)];
      const reasons = cause instanceof StepOver ? ["the server has ended the step"] : notes;
      // Report and undo run concurrently, because the server may be unreachable.
      const reported = report(client, { id, event: "failed", notes: reasons });
      await this.#undo().catch((error: unknown) =>
        log.error("failed to undo a step; its watchdog will", { id, cause: String(error) }),
      );
      log.warn("undid a step of `meshctl adopt`", { id, reasons });
      await reported;
    }
  }

  /** Resolves to the probe results if the step may be committed. */
  async #verify(): Promise<readonly string[]> {
    const { redirect } = this.#deps;
    const run = this.#run;
    if (redirect?.status.isApplied !== true)
      throw new StepFailed(["the host has no redirect rules: see `meshctl status --agent` there"]);
    const [probes, hostState] = await Promise.all([
      Comparison.record(await this.#probes()),
      Comparison.record([
        ...run.step.routes.map((address) => routeCheck(address, hostRunner())),
        redirectCheck(redirect),
      ]),
    ]);
    while (!(await run.sendReport("ready")).mayProceed) await run.pause(UNDO_RECORD_POLL_MS * 2);
    const traffic = new StepTraffic(run.step, this.#deps.series);
    await this.#arm(redirect);
    const [before, ports] = [this.#deps.snapshot(), run.step.ports.map(({ port }) => port)];
    const deferred = before && undeclaredIn(before, { workload: run.step.workload, ports });
    this.#defers = (deferred?.ports.length ?? 0) > 0;
    if (deferred && this.#defers) redirect.defer(deferred);
    return await Promise.race([this.#watchUndoRecord(), this.#watch(probes, hostState, traffic)]);
  }

  /** Builds this host's probes, and reports the app's addresses for the other hosts' probes. */
  async #probes(): Promise<readonly Check[]> {
    const { step } = this.#run;
    if (step.ports.length === 0) return [];
    const listed = await listListening(hostRunner());
    // Without the list, the redirect cannot distinguish programs either.
    const sockets = listed.ok ? listed.value : [];
    const addresses = this.#deps.hostAddresses();
    const found = appAddressesOf(step, { sockets, addresses, owners: { uidOf } });
    const ports = step.ports.map((entry) => ({ ...entry, address: found.get(entry.port)?.[0] }));
    const appAddresses = ports.map(({ port, address }) => ({ port, address }));
    await this.#run.sendReport("ready", [], appAddresses);
    const apps = ports.map((entry) => appCheck(entry, found.get(entry.port) ?? []));
    return [...apps, ...callerChecks({ ...step, ports }, this.#deps)];
  }

  async #arm({ settings, status }: RedirectView): Promise<void> {
    const { stateDir } = this.#deps;
    this.#problemBefore = status.problem;
    await this.#deps.persist(); // the undo returns to the version on disk
    // Close steps left by an earlier agent: this process has since applied the rules of the version
    // on disk.
    for (const old of await callUndo("readRecords", stateDir))
      if (old.kind === "step" && isPending(old)) await callUndo("transition", old, "undone");
    const order = { back: ruleOptionsOf(settings), pid: process.pid };
    const withinMs = undoAfterMs(this.#run.step);
    const armed = await withRedirectLock(
      guardOwnerConfigOf(settings),
      () => arm({ stateDir, uid: settings.agentUid, kind: "step", order, withinMs }, hostRunner()),
      err,
    );
    if (!armed.ok) throw new StepFailed([armed.error]);
    this.#record = armed.value;
    this.state = "armed";
  }

  async #reread(): Promise<UndoRecord | undefined> {
    return this.#record && (await callUndo("reread", this.#deps.stateDir, this.#record));
  }

  /** Resolves when root confirms the step on this host. Rejects when the auto-revert fires. */
  async #watchUndoRecord(): Promise<readonly string[]> {
    while (this.state === "armed") {
      const record = await this.#reread();
      if (record?.state === "confirmed") return ["confirmed by `meshctl host redirect confirm`"];
      if (record !== undefined && leftMs(record) === 0)
        throw new StepFailed(["the step was not confirmed in time"]);
      if (record?.state !== "armed") throw new StepFailed(["aborted by root on the host"]);
      await this.#run.pause(UNDO_RECORD_POLL_MS);
    }
    return [];
  }

  async #watch(
    probes: Comparison,
    hostState: Comparison,
    traffic: StepTraffic,
  ): Promise<readonly string[]> {
    const run = this.#run;
    const { clock } = this.#deps;
    await run.sendReport("armed");
    await run.until(() => run.step.phase !== "preparing");
    if (this.#defers) await run.pause(Math.min(LEAD_MAX_MS, LEAD_SHARE * run.step.withinMs));
    await this.#deps.redirect?.endDeferral();
    const isUnverified = run.step.ports.length > 0 && probes.isEmpty;
    await run.sendReport("applied", isUnverified ? [...probes.notes, UNVERIFIED] : []);
    const check = async (comparisons: readonly Comparison[]): Promise<void> => {
      const found = await Promise.all(
        comparisons.map((comparison) => comparison.differences(run.pause)),
      );
      const regressions = traffic.regressions();
      if (!run.step.isConfirmed)
        failIfAny([...found.flat(), ...(run.step.ignoresTraffic ? [] : regressions)]);
    };
    const untilMs = clock.nowMs() + run.step.watchMs;
    // Apps are probed only twice, because some count connections that do not log in.
    await check([probes, hostState]);
    while (clock.nowMs() < untilMs && !run.step.isConfirmed && this.state === "armed") {
      await run.pause();
      await check(clock.nowMs() < untilMs ? [hostState] : [probes, hostState]);
    }
    while (this.state === "armed") {
      const mayReportPassed = run.step.isConfirmed || !isUnverified;
      if (mayReportPassed && (await run.sendReport("passed")).mayProceed) break;
      await run.pause();
      await check([hostState]);
    }
    if (run.step.isConfirmed) return [];
    if (probes.isEmpty && !traffic.isVerified) return [STEP_NOT_VERIFIED];
    return [...probes.notes, `${traffic.calls} calls passed through the agent, probes included`];
  }

  async #commit(): Promise<void> {
    const record = await this.#reread();
    const isInTime = record?.state === "armed" && leftMs(record) > 0;
    const confirmed = isInTime ? await callUndo("transition", record, "confirmed") : record;
    if (confirmed?.state !== "confirmed")
      throw new StepFailed(["the step was not confirmed in time"]);
    this.state = "confirmed";
    await this.#deps.persist();
  }

  async #undo(): Promise<void> {
    this.state = "undone";
    this.#run.isOver = true;
    const isBack = await this.#deps.fallBack().finally(() => this.#deps.redirect?.endDeferral());
    const record = await this.#reread();
    // If the agent could not restore the rules, the watchdog retries until it succeeds.
    const isRestored =
      isBack && [undefined, this.#problemBefore].includes(this.#deps.redirect?.status.problem);
    if (record?.state === "armed")
      await callUndo("transition", record, isRestored ? "undone" : "undoing");
  }
}
