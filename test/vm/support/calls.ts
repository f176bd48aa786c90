// A client, run as the user productpage, that sends requests continuously while a test disrupts an
// agent.
import { eventually } from "#test/support/hosts/hosts.ts";
import type { Machine } from "./machine.ts";

export interface Calls {
  /** HTTP status codes. 000 means no response. */
  readonly statuses: readonly string[];
  /** All of curl's output. */
  readonly complaints: string;
  readonly longestMs: number;
}

/**
 * A shell loop that sends requests in sequence, one connection each, until /tmp/stop exists. `more`
 * holds extra curl options.
 */
const callsWith = (url: string, more: string): string =>
  `: > /tmp/calls; while [ ! -e /tmp/stop ]; do curl -sS -m 15 ${more} -o /dev/null -w '%{http_code} %{time_total}\\n' ${url} >> /tmp/calls 2>> /tmp/calls || true; sleep 0.02; done`;
export async function callsOf(
  machine: Machine,
  url: string,
  act: () => Promise<void>,
  more = "",
  resolverOptions = "",
): Promise<Calls> {
  await machine.sh(
    `rm -f /tmp/stop; systemd-run -q --uid=productpage --unit=calls -E 'RES_OPTIONS=${resolverOptions}' bash -c "${callsWith(url, more).replaceAll("$", "\\$").replaceAll('"', '\\"')}"`,
  );
  const count = async (): Promise<number> =>
    Number(await machine.sh("grep -c . /tmp/calls || true"));
  await eventually("requests succeed", async () => (await count()) > 20);
  await act();
  const there = await count();
  await eventually("requests continue", async () => (await count()) > there + 20, 30_000);
  const lines = (
    await machine.sh(
      "touch /tmp/stop; while systemctl -q is-active calls; do sleep 0.1; done; cat /tmp/calls",
    )
  ).split("\n");
  const calls = lines.filter((line) => /^\d{3} /.test(line)); // the other lines are curl's error messages
  for (const complaint of lines.filter((line) => !/^\d{3} /.test(line))) console.log(complaint);
  const longestMs = Math.max(...calls.map((line) => 1_000 * Number(line.split(" ")[1])));
  return {
    statuses: calls.map((line) => line.slice(0, 3)),
    complaints: lines.join("\n"),
    longestMs,
  };
}
