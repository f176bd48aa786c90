// The interactive `meshctl demo`: prints the running hosts and commands to try, and shows a live
// load until Ctrl-C.

import { createInterface } from "node:readline";
import colors from "picocolors";
import { adminSocketOf, agentStatus } from "./lab/agents.ts";
import type { Demo } from "./lab/demo.ts";
import { startLoad } from "./lab/programs.ts";
import type { Progress } from "./lab/progress.ts";
import { EXAMPLES, LOGS } from "./lab/run-directory.ts";
import { addressOf, HOSTS, hostNamed, SERVER_HOST } from "./parts/layout.ts";
import { type LoadCounts, REPORT_INTERVAL_MS } from "./parts/load.ts";
import { IS_ROOTLESS } from "./parts/privileges.ts";

/**
 * Window for the versions' traffic shares, and the interval between lines when output is not a
 * terminal.
 */
const SHARES_OVER_MS = 10_000;
const SHARES_OVER = SHARES_OVER_MS / REPORT_INTERVAL_MS;
/** Pages per second: enough to see the shares move, at negligible cost. */
const LOAD_RATE = 10;

export async function tour(
  demo: Demo,
  progress: Progress,
  interrupted: Promise<unknown>,
): Promise<number> {
  const url = await demo.start();
  const seconds = (progress.elapsedMs() / 1000).toFixed(1);
  const statuses = await Promise.all(HOSTS.map(agentStatus));
  const meshctl = demo.operator.commandLine();
  progress.line(colors.bold(`The bookstore is ready after ${seconds} s: ${colors.cyan(url)}`));
  progress.line(`Live traffic dashboard: ${colors.cyan(await dashboardUrl(demo))}`);
  progress.line(
    colors.dim(
      `  log in with the token from \`${meshctl} dashboard --token\`; the mesh's own CA signed the certificate, so the browser warns once`,
    ),
  );
  progress.line("");
  progress.line("Five hosts, each with its own automatically configured agent:");
  HOSTS.forEach((host, i) => {
    const runs = [...host.programs, ...(host.name === SERVER_HOST ? ["config server"] : [])];
    const { version = "-", redirect } = statuses[i] ?? {};
    progress.line(
      `  ${host.name.padEnd(6)} ${addressOf(host)}  ${runs.join(", ").padEnd(36)} ${colors.dim(`config version ${version}, ${IS_ROOTLESS ? "explicit ports" : `redirect ${redirect?.mode ?? "-"} (${redirect?.backend ?? "-"})`}`)}`,
    );
  });
  progress.line("");
  progress.line(`Try, in another terminal (resources and logs: ${EXAMPLES}, ${LOGS}):`);
  for (const [command, description] of SUGGESTIONS)
    progress.line(`  ${colors.green(`${meshctl} ${command}`)}\n      ${colors.dim(description)}`);
  for (const [command, description] of [
    [`curl -s ${url} -H 'end-user: jason'`, "the page as jason sees it"],
    [
      `curl -s --unix-socket ${adminSocketOf(hostNamed("web"))} http://agent/metrics`,
      "the metrics of web's agent, with Istio's names",
    ],
  ])
    progress.line(`  ${colors.green(`${command}`)}\n      ${colors.dim(`${description}`)}`);
  progress.line("");
  progress.line(
    "A light load is running, without retries. Ctrl-C stops the demo and removes everything.",
  );
  await showLoad(demo, progress, interrupted);
  return 0;
}

/** Fetches the page once over verified TLS, so the printed URL is known to work. */
async function dashboardUrl({ operator }: Demo): Promise<string> {
  const { url } = JSON.parse(await operator.runOrThrow("dashboard", "-o", "json")) as {
    url: string;
  };
  return url;
}

const SUGGESTIONS: readonly (readonly [command: string, description: string])[] = [
  ["status", "hosts, versions and certificates"],
  ["top", "traffic between services: rate, success, latency, mTLS"],
  [
    `apply -f ${EXAMPLES}/canary-90-10.yaml`,
    "send 10% of the requests to v2; watch the shares below",
  ],
  [`apply -f ${EXAMPLES}/canary-50-50.yaml`, "send 50% to v2"],
  [`apply -f ${EXAMPLES}/header-jason.yaml`, "only user jason sees v3 (red stars)"],
  [
    `config routes --admin ${adminSocketOf(hostNamed("web"))}`,
    "the compiled routes of web's agent",
  ],
  ["get virtualservices -o yaml", "the current VirtualServices"],
  [
    "delete virtualservice reviews",
    "send traffic to all versions again; only v2 and v3 call ratings",
  ],
  [`apply -f ${EXAMPLES}/plugin-maintenance.yaml --now`, "a Lua plug-in replies to user mallory"],
  [`apply -f ${EXAMPLES}/quota.yaml --now`, "one quota for ratings on both its hosts"],
  ["policy quota", "each client's used and remaining requests"],
  [`apply -f ${EXAMPLES}/reviews-only-productpage.yaml`, "only productpage may read reviews"],
  [
    "explain --from visitor --to reviews",
    "the rule that denies the request, and the edit that would allow it",
  ],
  [`apply -f ${EXAMPLES}/strict.yaml`, "require mTLS and reject plaintext"],
  [
    `apply -f ${EXAMPLES}/ratings-fail.yaml --confirm broken-calls`,
    "the dashboard turns red; `delete virtualservice ratings` undoes it",
  ],
];

async function showLoad(
  demo: Demo,
  progress: Progress,
  interrupted: Promise<unknown>,
): Promise<void> {
  const child = startLoad(demo.lab, LOAD_RATE);
  const { stdout } = child;
  if (stdout === null) throw new Error("the load has no output");
  const seen: LoadCounts[] = [];
  let updates = 0;
  createInterface({ input: stdout }).on("line", (line) => {
    seen.push(JSON.parse(line) as LoadCounts);
    const [before, now] = [seen[0], seen.at(-1)];
    if (seen.length > SHARES_OVER) seen.shift();
    if (before === undefined || now === undefined) return;
    // Without a terminal, print a line only periodically.
    updates += 1;
    if (process.stdout.isTTY || updates % SHARES_OVER === 0) progress.status(describe(now, before));
  });
  await interrupted;
  progress.clear();
}

/**
 * Shares cover only the time since `before`, so that a change shows at once. All other counts are
 * since the start.
 */
export function describe(now: LoadCounts, before: LoadCounts): string {
  const fresh = Object.entries(now.versions)
    .map(([version, times]) => [version, times - (before.versions[version] ?? 0)] as const)
    .sort();
  const pages = fresh.reduce((sum, [, times]) => sum + times, 0);
  const shares = fresh.map(([version, n]) => `${version} ${Math.round((100 * n) / (pages || 1))}%`);
  const failures = Object.entries(now.failures).map(
    ([description, times]) => `${times} ${description}`,
  );
  const bad = failures.length === 0 ? colors.green("0 failures") : colors.red(failures.join(", "));
  return `load: ${now.keptAlive + now.fresh} pages (${now.fresh} on fresh connections), ${now.echoed} echoes, ${bad}; reviews now ${shares.join(", ")}`;
}
