// Finds the entry of a data plane's call record that counted the latest call.
import { type CallGroup, parseCallRecord } from "#agent/api/messages/call-record.ts";
import type { DataPlane } from "#agent/proxy/data-plane.ts";
import { HostReplay } from "#registry/replay/host-replay.ts";
import { alwaysFails } from "#registry/replay/outcome.ts";

export class LastCall {
  readonly #plane: DataPlane;
  readonly #counts = new Map<string, number>();

  constructor(plane: DataPlane) {
    this.#plane = plane;
  }

  /** Returns a group with only that entry, and the plane's snapshot. Undefined: no call since the last take(). */
  take(): { readonly group: CallGroup; readonly host: HostReplay } | undefined {
    const { calls: recorder, view } = this.#plane;
    const record = parseCallRecord(JSON.parse(JSON.stringify(recorder.read())));
    if (record === undefined) throw new Error("the server would reject this record");
    let group: CallGroup | undefined;
    for (const { connection, calls } of record.groups)
      for (const [i, call] of calls.entries()) {
        const key = JSON.stringify([connection, i]);
        if (this.#counts.get(key) !== call.count) group = { connection, calls: [call] };
        this.#counts.set(key, call.count);
      }
    return group && view && { group, host: new HostReplay(view.snapshot) };
  }
}

/** Whether replay lets the call pass its port's policies. Undefined: unknown, or not recorded. */
export function passesInReplay(last: ReturnType<LastCall["take"]>): boolean | undefined {
  const outcome = last?.host.access(last.group.connection, last.group.calls[0]?.request ?? {});
  return outcome?.is === "known" ? !alwaysFails(outcome) : undefined;
}
