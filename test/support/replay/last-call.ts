// Finds the entry of a data plane's call record that counted the latest call.
import { type CallGroup, parseCallRecord } from "#agent/api/messages/call-record.ts";
import type { DataPlane } from "#agent/proxy/data-plane.ts";
import { HostReplay } from "#registry/replay/host-replay.ts";
import { alwaysFails } from "#registry/replay/outcome.ts";

export class LastCall {
  readonly #plane: DataPlane;
  #isFirst = true;

  constructor(plane: DataPlane) {
    this.#plane = plane;
  }

  /** Returns a group with only that entry, and the plane's snapshot. Undefined: no call since the last take(). */
  take(): { readonly group: CallGroup; readonly host: HostReplay } | undefined {
    const { calls: recorder, view } = this.#plane;
    const whole = recorder.take();
    const groups = whole.groups.flatMap((group) => {
      const calls = group.calls.filter(({ count }) => count > 0 || this.#isFirst);
      return calls.length === 0 ? [] : [{ ...group, calls }];
    });
    this.#isFirst = false;
    // An earlier take() has validated the other entries.
    const record = parseCallRecord(JSON.parse(JSON.stringify({ ...whole, groups })));
    if (record === undefined) throw new Error("the server would reject this record");
    const last = record.groups.at(-1);
    const group = last && { connection: last.connection, calls: last.calls.slice(-1) };
    return group && view && { group, host: new HostReplay(view.snapshot) };
  }
}

/** Whether replay lets the call pass its port's policies. Undefined: unknown, or not recorded. */
export function passesInReplay(last: ReturnType<LastCall["take"]>): boolean | undefined {
  const outcome = last?.host.access(last.group.connection, last.group.calls[0]?.request ?? {});
  return outcome?.is === "known" ? !alwaysFails(outcome) : undefined;
}
