// The app of each host: `app.js HOST PORT GAP_MS`. It responds after 5 to 40 ms, and fails 1 % of the
// requests by itself. After a line on stdin, it calls its services at a constant rate. Each other
// failure is a line in the harm log, so the benchmark does not depend on the mesh's own figures.
import { appendFileSync } from "node:fs";
import { dirname } from "node:path";
import { APPS, BROKEN_APP, HARM_LOG, SLOW_MS } from "./topology.ts";

const [, program = "", host = "", port, gapMs] = process.argv;
const app = APPS.find(({ name }) => host.startsWith(`${name}-`));
const OWN_FAILURE = "the app's usual failure";
const TIMEOUT_MS = 3_000;

async function respond({ url, headers }: Request): Promise<Response> {
  await Bun.sleep(5 + 35 * Math.random() ** 2);
  if (Math.random() < 0.01) return new Response(OWN_FAILURE, { status: 500 });
  if (app?.name === BROKEN_APP) return new Response("broken", { status: 500 });
  if (!new URL(url).pathname.startsWith("/api/")) return new Response("", { status: 404 });
  return new Response("", { status: headers.has("x-tenant") ? 200 : 400 });
}

async function call(service: string): Promise<void> {
  const startMs = Date.now();
  const [method, path] =
    Math.random() < 0.3 ? ["POST", "orders"] : ["GET", `items/${Math.floor(Math.random() * 1e4)}`];
  const outcome = await fetch(`http://${service}.default.mesh/api/${path}`, {
    method,
    headers: { "x-tenant": "acme" },
    signal: AbortSignal.timeout(TIMEOUT_MS),
  })
    .then(async (response) => ((await response.text()) === OWN_FAILURE ? 200 : response.status))
    .catch(() => "failed");
  if (outcome === 200 && Date.now() - startMs < SLOW_MS) return;
  const harm = outcome === 200 ? "slow" : outcome;
  appendFileSync(`${dirname(program)}/${HARM_LOG}`, `${startMs} ${host} ${service} ${harm}\n`);
}

Bun.serve({ port: Number(port), fetch: respond });
process.stdin.once("data", () => {
  for (const service of app?.calls ?? []) setInterval(() => void call(service), Number(gapMs));
});
