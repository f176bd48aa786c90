// The app of each host: `app.js NAME PORT GAP_MS`. After a line on stdin, it calls each address in
// targets.json again and again. When stdin ends, it prints an Outcome for each.
import { readFileSync } from "node:fs";
import { dirname } from "node:path";

export interface Outcome {
  lastServedMs: number;
  served: number;
  failed: number;
}

const [, program = "", , port, gapMs] = process.argv;
const outcomes: Outcome[] = [];

async function call(address: string): Promise<void> {
  const outcome = { lastServedMs: 0, served: 0, failed: 0 };
  outcomes.push(outcome);
  for (;;) {
    const servedMs = await fetch(`http://${address}:${port}/`)
      .then(async (response) => Number(await response.text()))
      .catch(() => 0);
    outcome[servedMs > 0 ? "served" : "failed"]++;
    if (servedMs > 0) outcome.lastServedMs = servedMs;
    // Each rejected request costs handshakes, and all hosts share this machine's cores.
    await Bun.sleep(servedMs > 0 ? Number(gapMs) : 1_000);
  }
}

Bun.serve({ port: Number(port), fetch: () => new Response(`${Date.now()}`) });
process.stdin.on("data", () => {
  const targets: string[] = JSON.parse(readFileSync(`${dirname(program)}/targets.json`, "utf8"));
  for (const address of targets) void call(address);
});
process.stdin.on("end", () => console.log(JSON.stringify(outcomes)));
