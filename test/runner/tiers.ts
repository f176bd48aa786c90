// The jobs of each tier, and their order.
// The fast tier covers each feature once. The full tier adds all tests on hosts, with one runtime and
// one backend. The large tier has the repeats (repeats.ts), and the large counts.
import { eachFile, files, queue, shortProcesses, suite, tool, without } from "./jobs.ts";
import { LARGE_TIER_ONLY, repeatedFiles } from "./repeats.ts";
import type { Job, Stage } from "./runner.ts";
import { longestFirst } from "./times.ts";
import { SLOW_TO_START, SWEEPS, unitJobs } from "./unit-jobs.ts";

const EXECUTABLE = tool("build dist/meshctl", "bun build.ts");
const DENO_SCRIPT = tool("build dist/meshctl-deno", "bun build.ts --runtime deno");
export const BUILD = {
  bun: [queue(1, [EXECUTABLE])],
  bunAndDeno: [queue(1, [EXECUTABLE, DENO_SCRIPT])],
};

/** Its agents need both cores. */
const LOST_SERVERS = files("test/e2e/lifecycle/lost-servers");
/** A deleted pod serves for only 2 s, in which the API server, config server and agent must all run. */
const ISTIO_DISRUPTIONS = files("test/e2e/istio/disruptions");
/** It keeps both cores busy, and its certificates last only 15 s. */
const DEMO_CHECK = files("test/e2e/demo/demo");
/** All its programs run at once, while HAProxy allows two agents only 200 ms for a connect(). */
const ALL_PROBES = files("test/vm/probes/probes");
/** It starts a demo, and all demos share their addresses. */
const NPM_INSTALL = files("test/e2e/demo/npm-install");
const RUN_ALONE = [LOST_SERVERS, ISTIO_DISRUPTIONS, DEMO_CHECK, ALL_PROBES, NPM_INSTALL].flat();
/** They share their addresses, so they run in sequence. */
const DEMOS = files("test/e2e/demo/*");
/** It runs the whole fast tier four times, with its demo. */
const FRESH_MACHINES = files("test/vm/fresh-machine");

/** They use test/e2e/support/shared-mesh.ts. The fast tier runs the first two. */
const ON_SHARED_MESH = files(
  "test/e2e/traffic/http",
  "test/e2e/security/{identity,own-listener}",
  "test/e2e/traffic/{consistent-hash,short-names}",
  "test/e2e/observability/latency",
  "test/e2e/security/teams",
);

function fast(): Stage[] {
  // A sample. The full tier runs all tests on hosts, so a new file adds no time here.
  const onHosts = [
    suite("the demo", files("test/e2e/demo/{demo,lab}")),
    suite("one shared mesh", ON_SHARED_MESH.slice(0, 2)),
    suite("the redirect", files("test/netns/{redirect,dns,datagrams,containers,firewall-backend}")),
    suite(
      "the guard",
      files("test/netns/{guard,forgotten,cgroup-rules,own-listeners,local-address,nft-listing}"),
    ),
    suite("HTTP/2 and gRPC", files("test/e2e/traffic/{http2,grpc}")),
    ...eachFile(files("test/e2e/lifecycle/{releases,upgrade}")),
  ];
  const ofExecutable = files(
    "test/e2e/{lifecycle/executable,demo/rootless,security/token-in-arguments}",
  );
  const jobs = [
    ...unitJobs(SWEEPS),
    ...onHosts.map(shortProcesses),
    suite("the executable", ofExecutable),
  ];
  return [[{ ...queue(4, longestFirst("fast", jobs)), concurrencyMax: 7 }]];
}

/** These test the executable as it ships, or depend on its memory use or its compilers. */
const WITH_PRODUCTION_OPTIONS = files(
  "test/e2e/faults/stalled-*",
  "test/e2e/hosts/{abi,old-glibc,without-systemd}",
  "test/e2e/lifecycle/{executable,failed-start,mass-close,old-processes,releases*,start-and-stop,thread-growth,upgrade}",
  "test/e2e/programs/rust-plugins",
  "test/e2e/security/{coraza,plugins,signals,token-in-arguments}",
  "test/e2e/traffic/{bytes,peers,peers-http}",
);

/** One job for each file. */
function hostJobs(paths: readonly string[]): Job[] {
  const short = without(files("test/e2e/*/*", "test/netns/*"), WITH_PRODUCTION_OPTIONS);
  return eachFile(paths).map((job) => (short.includes(job.name) ? shortProcesses(job) : job));
}

/** Most tests on hosts wait, so more of them start while a core is idle. */
function stagesOnHosts(
  tier: string,
  paths: readonly string[],
  others: readonly Job[] = [],
): Stage[] {
  const jobs = [...hostJobs(without(paths, RUN_ALONE)), ...others];
  return [
    [queue(1, hostJobs(paths.filter((path) => RUN_ALONE.includes(path))))],
    [{ ...queue(2, longestFirst(tier, jobs)), concurrencyMax: 7 }],
  ];
}

function full(): Stage[] {
  const all = files("test/{browser,deno,e2e,netns,vm}/**/*");
  const demos = without(DEMOS, [...RUN_ALONE, ...LARGE_TIER_ONLY]);
  return stagesOnHosts(
    "full",
    without(all, [...LARGE_TIER_ONLY, ...demos, ...ON_SHARED_MESH, ...FRESH_MACHINES]),
    [
      shortProcesses(suite("the demo", demos)),
      shortProcesses(suite("one shared mesh", ON_SHARED_MESH)),
      ...unitJobs(),
    ],
  );
}

/** Without these, a test runs a sample. */
const LARGE_COUNTS = {
  GOSSIP_SEEDS: "100",
  GOSSIP_LARGE_SEEDS: "3",
  INCREMENTAL_SEEDS: "40",
  STALLED_READERS: "10000",
  FUZZ_SECONDS: "600",
  API_SERVER_OUTAGE_SECONDS: "600",
  IRONMESH_SOAK_SECONDS: "1800",
  REAL_AGENTS: "60",
  PORT_FUZZ_SECONDS: "300",
  POWER_LOSSES: "20",
  FAULT_SEEDS: "20",
  TWIN_FAULTS: "long",
  DIFFERENTIAL_CASES: "20000",
  PRECEDENCE_SETS: "400",
  VALIDATION_MUTATIONS: "100000",
};
const withLargeCounts = (paths: readonly string[]): Job[] =>
  eachFile(paths).map((job) => ({ ...job, env: LARGE_COUNTS }));

function large(): Stage[] {
  const cpuBound = files(
    "agent/membership/tests/gossip",
    "registry/push/tests/incremental",
    "test/differential/calls",
    "test/differential/{precedence,validation}/*",
    "test/fuzz/*",
  );
  const onHosts = files(
    "test/e2e/faults/{seeded-faults,twin,twin-restart,stalled-readers,stalled-requests}",
    "test/soak/soak",
    "test/e2e/security/port-access-fuzz",
  );
  const [, ...repeats] = stagesOnHosts(
    "large",
    without(repeatedFiles(), [...cpuBound, ...onHosts]),
  );
  return [
    [queue(1, withLargeCounts(RUN_ALONE))],
    ...repeats,
    [queue(1, withLargeCounts(cpuBound)), queue(2, withLargeCounts(onHosts))],
    [queue(1, eachFile(FRESH_MACHINES))],
  ];
}

export const TIERS = { fast, full, large };

/** The stages of `npm run test:changed`: the repeats that cover these paths. */
export const changedRepeats = (paths: readonly string[]): Stage[] =>
  stagesOnHosts("large", repeatedFiles(paths));

/** A command, because Bun writes no report if no test imports a file that changed since `base`. */
function onlyAffected(job: Job, base: string): Job {
  if ("command" in job) return job;
  const { tests, ...rest } = job;
  return {
    ...rest,
    command: [process.execPath, "test", "--timeout=180000", `--changed=${base}`, ...tests],
  };
}

/** The jobs of `npm run check`. */
export function changeStage(changed: readonly string[], base: string): Stage {
  // The skipped rules scan the whole project. `npm run lint` has them.
  const biome =
    "node_modules/.bin/biome check --skip=project --skip=types --diagnostic-level=error --no-errors-on-unmatched";
  const hasPage = changed.some((path) => path.startsWith("registry/dashboard/page/"));
  const jobs = [
    tool("types, with those of the tests", "tsc -p test"),
    ...(hasPage ? [tool("the dashboard's types", "tsc -p registry/dashboard/page")] : []),
    { name: "format and lint", command: [...biome.split(" "), ...changed] },
    suite("imports and docs", files("test/architecture", "test/docs/documents")),
    ...unitJobs(SLOW_TO_START).map((job) => onlyAffected(job, base)),
  ];
  return [queue(3, jobs)];
}
