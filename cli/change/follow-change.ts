// Follows a staged change or a step of `meshctl adopt`. Servers and hosts run it, so the command may
// end or lose its server at any time.
import {
  type ChangeAction,
  hasEnded,
  type PendingView,
} from "#agent/api/operator/change-phases.ts";
import { CommandFailure } from "#cli/base/failure.ts";
import type { Terminal } from "#cli/base/terminal.ts";
import type { ServerClient } from "#cli/client/server-client.ts";

const POLL_MS = 250;

export interface PendingKind<View extends PendingView> {
  readonly noun: string;
  /** The parent of `status`, `promote` and `abort`. */
  readonly command: string;
  /** A change may stay unreadable for this long after its deadline. */
  readonly graceMs: number;
  /** All that run at one time are promoted or rolled back together. */
  readonly endTogether?: true;
  /** Further columns of `status`, by title. */
  readonly columns?: Readonly<Record<string, (view: View) => string>>;
  /** Newest first. */
  list(client: ServerClient): Promise<readonly View[]>;
  decide(client: ServerClient, id: string, action: ChangeAction): Promise<View>;
  progressText(view: View): string;
  /** Throws a CommandFailure with the exit code of the change's result. */
  throwIfFailed(view: View): void;
}

/** Logs each stage and note once, and resolves at the end. Tolerates a server restart. */
export async function followChange<View extends PendingView>(
  kind: PendingKind<View>,
  client: ServerClient,
  terminal: Terminal,
  first: View,
  log = (line: string) => terminal.err(line),
): Promise<View> {
  const logged = new Set<string>();
  let readAtMs = terminal.nowMs();
  for (let view = first; ; ) {
    const progress = `${kind.noun} ${view.id}: ${kind.progressText(view)}`;
    for (const line of [progress, ...view.notes.map((note) => `  ${note}`)]) {
      if (!logged.has(line)) log(line);
      logged.add(line);
    }
    if (hasEnded(view)) return view;
    throwIfStuck(kind.noun, view);
    await terminal.sleep(POLL_MS);
    const all = await kind.list(client).catch((error: unknown) => {
      if (!(error instanceof CommandFailure)) throw error;
    });
    const next = all?.find(({ id }) => id === first.id);
    // Each response renews the deadline, because this machine's clock may jump. A server that
    // cannot end an overdue change renews nothing.
    if (next !== undefined && (hasEnded(next) || next.leftMs > 0)) {
      view = next;
      readAtMs = terminal.nowMs();
    } else if (terminal.nowMs() - readAtMs > view.leftMs + kind.graceMs)
      throw new CommandFailure(
        `no config server reports the result of the ${kind.noun} ${view.id}`,
        `agents roll it back unless a server has promoted it: check \`${kind.command} status\` later`,
      );
  }
}

function throwIfStuck(noun: string, view: PendingView): void {
  if (view.storeFault !== undefined)
    throw new CommandFailure(
      `the ${noun} ${view.id} cannot continue: ${view.storeFault}`,
      `free space in the server's state directory, or repair its disk. Hosts roll the change back then, or in ${Math.ceil(view.leftMs / 1_000)} s at the latest`,
    );
}
