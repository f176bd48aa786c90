// A client that sends requests continuously while a test disrupts an agent. See calls.py.
import { readFileSync } from "node:fs";
import { eventually } from "#test/support/hosts/hosts.ts";
import type { Machine } from "./machine.ts";

export interface Calls {
  /** HTTP status codes. 000 means no response. */
  readonly statuses: readonly string[];
  /** Python's exceptions, one per line. A failed lookup is a `gaierror`. */
  readonly errors: string;
  readonly longestMs: number;
}

export async function callsOf(
  machine: Machine,
  url: string,
  act: () => Promise<void>,
  { method = "GET", user = "productpage", resolverOptions = "", pauseMs = 40 } = {},
): Promise<Calls> {
  machine.write("var/tmp/calls.py", readFileSync(new URL("./calls.py", import.meta.url), "utf8"));
  machine.write("var/tmp/calls", "");
  const lines = () => readFileSync(machine.path("var/tmp/calls"), "utf8").split("\n").slice(0, -1);
  const untilMore = (known = lines().length) =>
    eventually("the client sends requests", () => lines().length > known + 20, 30_000);
  await machine.sh(
    `rm -f /tmp/stop; systemd-run -q --uid=${user} --unit=calls -E 'RES_OPTIONS=${resolverOptions}' -p StandardOutput=append:/var/tmp/calls python3 /var/tmp/calls.py ${method} ${url} ${pauseMs}`,
  );
  try {
    await untilMore();
    await act();
    await untilMore();
  } finally {
    await machine.sh("touch /tmp/stop; while systemctl -q is-active calls; do sleep 0.1; done");
  }
  const calls = lines();
  const errors = calls.filter((line) => line.startsWith("000")).join("\n");
  if (errors !== "") console.log(errors);
  return {
    statuses: calls.map((line) => line.slice(0, 3)),
    errors,
    longestMs: Math.max(...calls.map((line) => 1_000 * Number(line.split(" ")[1]))),
  };
}
