// `meshctl host redirect` with automatic revert: apply --confirm-within, confirm, undo, and the
// watchdog. An undo reads only local files: the stored snapshot, which never holds an unconfirmed
// step, and the undo record (agent/redirect/undo-records.ts).
import { dirname } from "node:path";
import { signalProcess } from "#agent/os/process/builds.ts";
import { GUARD_TABLE } from "#agent/redirect/guard/rules/table.ts";
import { type RedirectOutcome, type RedirectToolDeps, runRedirect } from "./command.ts";
import { isRemoved } from "./guard/removal.ts";
import { withRedirectLock } from "./lock.ts";
import { guardOwnerConfigOf, type RedirectSettings, WITHHELD } from "./redirect-input.ts";
import { arm, pendingText } from "./undo-arming.ts";
import {
  deleteRecord,
  isPending,
  isWithheld,
  leftMs,
  optionsInForce,
  type RuleOptions,
  readRecords,
  reread,
  ruleOptionsOf,
  savedOptions,
  saveOptions,
  transition,
  type UndoRecord,
} from "./undo-records.ts";

const POLL_EVERY_MS = 200;
const RETRY_MS = 1_000;
const CANNOT_UNDO =
  "this host's rules differ from their last plan, so an undo would remove them all and open the ports that policies close; nothing was changed. Repair them with `meshctl host redirect apply`, or run `meshctl host redirect remove` first";

export type RedirectVerb = "plan" | "apply" | "status" | "remove" | "confirm" | "undo" | "watchdog";

export interface RedirectCommandDeps extends RedirectToolDeps {
  /** For `apply`: the change is undone after this time unless it is confirmed. */
  readonly confirmWithinMs?: number | undefined;
  /** Prints the watchdog's progress. */
  print(line: string): void;
}

const done = (text: string): RedirectOutcome => ({ is: "done", text });
const failed = (reason: string): RedirectOutcome => ({ is: "failed", reason });
const wait = (ms: number): Promise<void> => new Promise((resolve) => setTimeout(resolve, ms));

export class RedirectCommand {
  readonly #settings: RedirectSettings;
  readonly #deps: RedirectCommandDeps;
  readonly #stateDir: string;

  constructor(settings: RedirectSettings, deps: RedirectCommandDeps) {
    this.#settings = settings;
    this.#deps = deps;
    this.#stateDir = dirname(settings.guardPipe);
  }

  async run(verb: RedirectVerb): Promise<RedirectOutcome> {
    if (verb === "watchdog") return await this.#watch();
    if (verb === "confirm") return this.#confirm();
    if (verb === "undo") return await this.#undoNow();
    if (verb === "apply")
      return await withRedirectLock(
        guardOwnerConfigOf(this.#settings),
        () => this.#apply(),
        failed,
      );
    if (verb === "remove") return await this.#locked(() => this.#remove());
    if (verb === "status" && isWithheld(this.#stateDir))
      return { is: "differences", lines: [WITHHELD] };
    return await runRedirect(verb, optionsInForce(this.#stateDir, this.#settings), this.#deps);
  }

  /** A hung process must not keep the operator from removing, undoing or confirming a change. */
  #locked(change: () => Promise<RedirectOutcome>): Promise<RedirectOutcome> {
    return withRedirectLock(guardOwnerConfigOf(this.#settings), change, async (reason) => {
      const outcome = await change();
      return outcome.is === "done" ? { ...outcome, text: `${outcome.text}; ${reason}` } : outcome;
    });
  }

  get #pending(): UndoRecord | undefined {
    return readRecords(this.#stateDir).find(isPending);
  }

  #remove(): Promise<RedirectOutcome> {
    // Delete pending records, because a later undo would reinstall the rules.
    for (const record of readRecords(this.#stateDir)) if (isPending(record)) deleteRecord(record);
    return runRedirect("remove", this.#settings, this.#deps);
  }

  async #apply(): Promise<RedirectOutcome> {
    const { isBoot, confirmWithinMs } = this.#deps;
    const pending = this.#pending;
    if (isBoot === true) return await this.#boot(pending);
    if (pending !== undefined) return failed(pendingText(pending));
    if (confirmWithinMs !== undefined) return await this.#applyUnconfirmed(confirmWithinMs);
    for (const old of readRecords(this.#stateDir)) if (old.kind === "redirect") deleteRecord(old);
    return await this.#applyWith(this.#settings);
  }

  /** A boot undoes a pending change. The kernel may still hold its rules, because the boot's unit can be restarted by hand. */
  async #boot(pending: UndoRecord | undefined): Promise<RedirectOutcome> {
    if (pending !== undefined) transition(pending, "undone");
    if (!isWithheld(this.#stateDir))
      return await this.#applyWith(optionsInForce(this.#stateDir, this.#settings));
    if (pending === undefined) return done(WITHHELD);
    const removed = await runRedirect("remove", this.#settings, this.#deps);
    return removed.is === "done" ? done(WITHHELD) : removed;
  }

  async #applyWith(options: RuleOptions): Promise<RedirectOutcome> {
    const settings = { ...this.#settings, ...ruleOptionsOf(options) };
    const outcome = await runRedirect("apply", settings, this.#deps);
    if (outcome.is === "done") saveOptions(this.#stateOwner, options);
    return outcome;
  }

  get #stateOwner() {
    return { stateDir: this.#stateDir, uid: this.#settings.agentUid };
  }

  #statusWith(options: RuleOptions): Promise<RedirectOutcome> {
    return runRedirect("status", { ...this.#settings, ...ruleOptionsOf(options) }, this.#deps);
  }

  /** The options of the rules in the kernel. Undefined if the host has no rules. */
  async #formerOptions(): Promise<RuleOptions | "damaged" | undefined> {
    const noted = savedOptions(this.#stateDir);
    if (noted === undefined) {
      const { stdout } = await this.#deps.runner.run(["nft", "list", "tables"]);
      return stdout.includes(GUARD_TABLE.owned) ? "damaged" : undefined;
    }
    if ((await this.#statusWith(noted)).is === "done") return noted;
    const hasNoRules = isRemoved(guardOwnerConfigOf(this.#settings)) || isWithheld(this.#stateDir);
    return hasNoRules ? undefined : "damaged";
  }

  async #applyUnconfirmed(withinMs: number): Promise<RedirectOutcome> {
    const tried = ruleOptionsOf(this.#settings);
    const now = await this.#statusWith(tried);
    if (now.is === "failed") return now;
    if (now.is === "done")
      return done("the rules are already as planned, so there is nothing to confirm");
    const back = await this.#formerOptions();
    if (back === "damaged") return failed(CANNOT_UNDO);
    const arming = {
      ...this.#stateOwner,
      kind: "redirect",
      order: { tried, back },
      withinMs,
    } as const;
    const armed = await arm(arming, this.#deps.runner);
    if (!armed.ok) return failed(`${armed.error}; nothing was changed`);
    const outcome = await this.#applyWith(tried);
    const isLate = reread(this.#stateDir, armed.value)?.state !== "armed";
    if (outcome.is !== "done" || isLate) {
      const undoing = transition(armed.value, "undoing");
      const restored = await this.#restore(armed.value);
      if (undoing !== undefined && restored.is === "done") transition(undoing, "undone");
      return isLate
        ? failed(
            "the confirmation period ended while the rules were being applied: allow more time",
          )
        : outcome;
    }
    const seconds = Math.floor(leftMs(armed.value) / 1_000);
    const undo = back === undefined ? "removes all rules of the mesh" : "restores the former rules";
    return done(
      [
        outcome.text,
        `In ${seconds} s, or at a reboot, this host ${undo}.`,
        "To keep the new rules, open a NEW connection to this host and run: meshctl host redirect confirm",
      ].join("\n"),
    );
  }

  #confirm(): RedirectOutcome {
    const pending = this.#pending;
    if (
      pending?.state === "armed" &&
      leftMs(pending) > 0 &&
      transition(pending, "confirmed") !== undefined
    )
      return done(
        pending.kind === "step"
          ? `confirmed, but the server undoes the step unless this host's agent reaches it within ${Math.floor(leftMs(pending) / 1_000)} s: see \`meshctl adopt status\``
          : "confirmed: the change stays",
      );
    const last = readRecords(this.#stateDir).toSorted((a, b) => a.dueMs - b.dueMs);
    const state = (pending ?? last.at(-1))?.state;
    if (state === "confirmed") return done("the change was confirmed already");
    return failed(
      state === undefined
        ? "no change is waiting for confirmation"
        : "too late: the change is already undone; apply it again",
    );
  }

  async #undoNow(): Promise<RedirectOutcome> {
    const pending = this.#pending;
    const undoing = pending && transition(pending, "undoing");
    if (undoing === undefined) return failed("no change is waiting for confirmation");
    const restored = await this.#undo(undoing);
    return restored.is === "done" ? done("undone") : restored;
  }

  /** Returns when no change is pending. Retries a failed undo until the kernel has accepted it. */
  async #watch(): Promise<RedirectOutcome> {
    for (let record = this.#pending; record !== undefined; record = this.#pending) {
      if (record.state === "undoing") {
        const outcome = await this.#undo(record).catch((cause) => failed(String(cause)));
        if (outcome.is !== "failed") this.#deps.print("the unconfirmed change is undone");
        else {
          this.#deps.print(`failed to undo the unconfirmed change, retrying: ${outcome.reason}`);
          await wait(RETRY_MS);
        }
      } else if (leftMs(record) === 0 || hasEnded(record.pid)) transition(record, "undoing");
      else if (record.state === "requested") transition(record, "armed");
      else await wait(Math.min(POLL_EVERY_MS, leftMs(record)));
    }
    return done("no change is pending");
  }

  #undo(record: UndoRecord): Promise<RedirectOutcome> {
    return this.#locked(async () => {
      // Another process may have finished it while this one waited for the lock.
      if (reread(this.#stateDir, record)?.state !== "undoing") return done("");
      const outcome = await this.#restore(record);
      if (outcome.is === "done") transition(record, "undone");
      return outcome;
    });
  }

  async #restore({ kind, back }: UndoRecord): Promise<RedirectOutcome> {
    if (kind === "step" && isRemoved(guardOwnerConfigOf(this.#settings))) return done("");
    // The rules also enforce the policies of earlier steps, so the undo of a step never removes them.
    if (kind === "step")
      return await this.#applyWith(back ?? savedOptions(this.#stateDir) ?? this.#settings);
    if (back !== undefined) return await this.#applyWith(back);
    return await runRedirect("remove", this.#settings, this.#deps);
  }
}

const hasEnded = (pid: number | undefined): boolean => pid !== undefined && !signalProcess(pid, 0);
