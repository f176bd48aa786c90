// Waits for the connected hosts to confirm a revocation, and reports the result.
import type { Confirmations } from "#agent/api/session/revocations.ts";
import { formatList } from "#agent/base/format/list-format.ts";
import type { Terminal } from "#cli/base/terminal.ts";
import type { ServerClient } from "./server-client.ts";

/** Each pause is this much longer than the last, because each poll is a new TLS connection. */
const POLL_STEP_MS = 90;
const POLLS_MAX = 10;
const NAMES_MAX = 40;

/** Waits for about 5 s at most. The report goes to stderr, so that stdout keeps its format. */
export async function reportConfirmations(
  client: ServerClient,
  terminal: Terminal,
): Promise<Confirmations> {
  // A host stays confirmed, even if a later revocation is still on its way to it.
  const confirmed = new Set<string>();
  const isOpen = (host: string): boolean => !confirmed.has(host);
  for (let polls = 0; ; polls++) {
    const now = await client.v1.revocations.hosts.$get();
    for (const host of now.confirmed) confirmed.add(host);
    const [lagging, disconnected] = [now.lagging.filter(isOpen), now.disconnected.filter(isOpen)];
    if (lagging.length === 0 || polls >= POLLS_MAX) {
      const result = { ...now, confirmed: [...confirmed].sort(), lagging, disconnected };
      for (const line of linesOf(result)) terminal.err(line);
      return result;
    }
    await terminal.sleep((polls + 1) * POLL_STEP_MS);
  }
}

function linesOf({ confirmed, lagging, disconnected, missing }: Confirmations): string[] {
  const total = confirmed.length + lagging.length + disconnected.length;
  const line = (text: string, hosts: readonly string[]): string[] => {
    return hosts.length === 0 ? [] : [`${text}: ${formatList(hosts, NAMES_MAX)}`];
  };
  return [
    ...line(`confirmed by ${confirmed.length} of ${total} hosts`, confirmed),
    ...line("warning: not confirmed yet", lagging),
    ...line("warning: not confirmed, because only gossip can reach these hosts", disconnected),
    ...missing.map((sentence) => `warning: ${sentence}`),
    ...(confirmed.length < total ? ["next: check again with `meshctl ca revocations`"] : []),
  ];
}
