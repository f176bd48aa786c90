// Arms the automatic revert (dead-man's switch): writes its record and waits until a watchdog
// process has picked it up. On a systemd host, PID 1 starts the watchdog (ironmesh-undo.path), so
// it survives the agent's unit and the operator's login session. Elsewhere it is a detached
// process.
import { err, ok, type Result } from "#agent/base/result.ts";
import { ownCommand } from "#agent/io/own-command.ts";
import type { Runner } from "#agent/os/process/exec.ts";
import {
  callUndo,
  isPending,
  leftMs,
  type StateDirOwner,
  type UndoKind,
  type UndoOrder,
  type UndoRecord,
  undoneOptions,
} from "./undo-records.ts";

const UNDO_UNIT = "ironmesh-undo.path";
/** The unit watches this directory only. */
const UNIT_STATE_DIR = "/var/lib/ironmesh/agent";
const STARTS_WITHIN_MS = 20_000;
const POLL_MS = 20;

export interface Arming extends StateDirOwner {
  readonly kind: UndoKind;
  readonly order: UndoOrder;
  /** Counted from this call. */
  readonly withinMs: number;
}

/**
 * An error means that no watchdog is running, so the caller must change nothing. Call it within
 * withRedirectLock(), so that two callers cannot both arm.
 */
export async function arm(arming: Arming, runner: Runner): Promise<Result<UndoRecord, string>> {
  const { stateDir, kind, order, withinMs } = arming;
  const earlier = await callUndo("readRecords", stateDir);
  const pending = earlier.find(isPending);
  if (pending !== undefined) return err(pendingText(pending));
  const isByUnit = await hasUnit(stateDir, runner);
  let record: UndoRecord;
  try {
    const triedBefore = kind === "redirect" ? undoneOptions(stateDir) : undefined;
    record = await callUndo(
      "writeRecord",
      arming,
      kind,
      { ...order, triedBefore },
      { withinMs, isByUnit },
    );
  } catch (error) {
    return err(`cannot write the dead-man's switch to ${stateDir}: ${String(error)}`);
  }
  if (!isByUnit) await runner.detach(watchdogCommand(arming), []);
  const claimed = await untilClaimed(stateDir, record);
  if (claimed?.state === "armed") {
    for (const old of earlier) if (old.kind === kind) await callUndo("deleteRecord", old);
    return ok(claimed);
  }
  await callUndo("deleteRecord", claimed ?? record);
  const next = isByUnit ? `; run \`systemctl start ${UNDO_UNIT}\`, or install that unit` : "";
  return err(`the watchdog of the dead-man's switch did not start in time${next}`);
}

async function untilClaimed(stateDir: string, record: UndoRecord): Promise<UndoRecord | undefined> {
  for (let waitedMs = 0; ; waitedMs += POLL_MS) {
    const now = await callUndo("reread", stateDir, record);
    if (now?.state !== "requested" || waitedMs >= STARTS_WITHIN_MS) return now;
    await new Promise((resolve) => setTimeout(resolve, POLL_MS));
  }
}

export const pendingText = (record: UndoRecord): string =>
  `${record.kind === "step" ? "a step of `meshctl adopt`" : "an earlier `meshctl host redirect apply`"} is unconfirmed, with ${Math.ceil(leftMs(record) / 1_000)} s left; run \`meshctl host redirect confirm\` or \`meshctl host redirect undo\` first`;

/** A child of the agent's unit would be killed with it, so there the unit is required even if it is not installed. */
async function hasUnit(stateDir: string, runner: Runner): Promise<boolean> {
  if (stateDir !== UNIT_STATE_DIR) return false;
  if (process.getuid?.() === 0)
    return (await runner.run(["systemctl", "start", UNDO_UNIT])).code === 0;
  return process.env["INVOCATION_ID"] !== undefined;
}

/** The watchdog reads files of the agent's user, so it runs with that user's rights. */
function watchdogCommand({ stateDir, uid }: StateDirOwner): readonly string[] {
  const caps = "-all,+net_admin,+net_raw";
  const asAgent = [
    ...["setpriv", `--reuid=${uid}`, `--regid=${uid}`, "--clear-groups"],
    ...[`--inh-caps=${caps}`, `--ambient-caps=${caps}`],
  ];
  const command = [...ownCommand(), "host", "redirect", "watchdog", "--state-dir", stateDir];
  return process.getuid?.() === uid ? command : [...asAgent, ...command];
}
