// The jobs of each tier, and their order.
import { globSync } from "node:fs";
import type { Job, Queue, Stage } from "./runner.ts";

const queue = (concurrency: number, jobs: readonly Job[]): Queue => ({ concurrency, jobs });

/** Test files, in the order of the patterns. A pattern omits `.test.ts`. Throws if one matches nothing. */
function files(...patterns: readonly string[]): string[] {
  const found = patterns.flatMap((pattern) => {
    const matches = globSync(`${pattern}.test.ts`).sort();
    if (matches.length === 0)
      throw new Error(`no test file matches ${pattern}: correct test/runner/tiers.ts`);
    return matches;
  });
  return [...new Set(found)];
}

const without = (paths: readonly string[], excluded: readonly string[]): string[] =>
  paths.filter((path) => !excluded.includes(path));
/** The files share one process, so each module loads once. */
const suite = (name: string, paths: readonly string[]): Job => ({
  name,
  tests: paths.map((path) => `./${path}`),
});
const eachFile = (paths: readonly string[]): Job[] => paths.map((path) => suite(path, [path]));
const tool = (name: string, line: string): Job => ({
  name,
  command: ["sh", "-c", `node_modules/.bin/${line}`],
});

const EXECUTABLE = tool("build dist/meshctl", "bun build.ts");
const DENO_SCRIPT = tool("build dist/meshctl-deno", "bun build.ts --runtime deno");
export const BUILD = {
  bun: [queue(1, [EXECUTABLE])],
  bunAndDeno: [queue(1, [EXECUTABLE, DENO_SCRIPT])],
};

const LINT: Job = { name: "lint", command: ["npm", "run", "--silent", "lint"] };

/** Most code of a short test runs too briefly to repay the optimizing compilers or frequent collections. */
const SHORT_RUN_ENV = {
  BUN_JSC_thresholdForOptimizeAfterWarmUp: "10000",
  BUN_JSC_thresholdForOptimizeAfterLongWarmUp: "10000",
  BUN_JSC_thresholdForOptimizeSoon: "10000",
  BUN_JSC_thresholdForFTLOptimizeAfterWarmUp: "1000000",
  // The jobs already use the cores, so helper threads only add work.
  BUN_JSC_useConcurrentJIT: "0",
  BUN_JSC_useConcurrentGC: "0",
  BUN_JSC_useWarmUpMarkedBlocks: "0",
  BUN_JSC_numberOfGCMarkers: "1",
  BUN_JSC_smallHeapSize: `${2 ** 28}`,
  BUN_JSC_largeHeapSize: `${2 ** 28}`,
  BUN_GC_TIMER_DISABLE: "1",
  // Each Wasm instance beyond this number forces a full collection. The default is 8.
  BUN_JSC_maxNumWasmFastMemories: "1000",
  MIMALLOC_PURGE_DELAY: "10000",
};
const shortRun = (job: Job): Job => ({ ...job, env: { ...SHORT_RUN_ENV, ...job.env } });

/** Simulations repeat the same code often enough to repay the first optimizing compiler early. */
const SIMULATION_ENV = {
  BUN_JSC_thresholdForOptimizeAfterWarmUp: "2000",
  BUN_JSC_thresholdForOptimizeAfterLongWarmUp: "2000",
  BUN_JSC_thresholdForOptimizeSoon: "2000",
};
const simulated = (job: Job): Job => ({ ...job, env: SIMULATION_ENV });

/** Tests on hosts start hundreds of processes that run most code once. */
const SHORT_PROCESS_ENV = {
  ...SHORT_RUN_ENV,
  BUN_JSC_thresholdForJITAfterWarmUp: "3000",
};
const shortProcesses = (job: Job): Job => ({ ...job, env: SHORT_PROCESS_ENV });

/** These mostly wait for Consul or for a server in its own process. */
const WITH_CONSUL = files(
  "registry/tests/{on-consul,catalog-on-consul,kill-nine,hostile-host,restored-store}",
  "registry/store/consul",
);
const CONSUL_TESTS = suite("registry with Consul", WITH_CONSUL);
/** These measure the runtime, so they keep its default options. */
const OF_RUNTIME = without(
  files("agent/os/**/*", "agent/proxy/tests/http2-garbage"),
  files("agent/os/tls/**/*"),
);
const RUNTIME_TESTS = suite("agent/os and allocations", OF_RUNTIME);
/** These run the data path, which one process then compiles only once. */
const PROXY = without(files("agent/proxy/**/*", "test/conformance/**/*"), OF_RUNTIME);
/** These run hundreds of instances of one component. */
const MANY_HOSTS = files("agent/membership/tests/*", "registry/quota/*");
/** It starts a process with its own options. */
const WORLD = files("test/simulation/world/world");
const UNIT_TESTS = [
  suite("registry", without(files("registry/**/*"), [...WITH_CONSUL, ...MANY_HOSTS])),
  suite(
    "cli and docs",
    without(
      files(
        "cli/**/*",
        "test/architecture",
        "test/ansible/files",
        "test/{bench,contract,golden,decisions,demo,docs,documents,routes,runner,support}/**/*",
      ),
      [...WITH_CONSUL, ...MANY_HOSTS],
    ),
  ),
  suite("agent", without(files("agent/**/*"), [...PROXY, ...OF_RUNTIME, ...MANY_HOSTS])),
  simulated(suite("agent/proxy", PROXY)),
  simulated(
    suite("simulations", [...MANY_HOSTS, ...without(files("test/simulation/**/*"), WORLD)]),
  ),
  suite("fuzz", files("test/fuzz/*")),
  suite("formats", files("test/formats/**/*")),
];

/** Its agents need both cores. */
const LOST_SERVERS = files("test/e2e/lifecycle/lost-servers");
/** A deleted pod serves for only 2 s, in which the API server, config server and agent must all run. */
const ISTIO_DISRUPTIONS = files("test/e2e/istio/disruptions");
/** It keeps both cores busy, and its certificates last only 15 s. */
const DEMO_CHECK = files("test/e2e/demo/demo");
/** All its programs run at once, while HAProxy allows two agents only 200 ms for a connect(). */
const ALL_PROBES = files("test/vm/probes/probes");
const RUN_ALONE = [...LOST_SERVERS, ...ISTIO_DISRUPTIONS, ...DEMO_CHECK, ...ALL_PROBES];
/** They share their addresses, so they run in sequence. */
const DEMOS = files("test/e2e/demo/*");
/** It runs the whole fast tier four times, with its demo. */
const FRESH_MACHINES = files("test/vm/fresh-machine");
/** They repeat other tests on more kinds of hosts and pods, and each takes minutes. */
const MORE_HOSTS = files(
  "test/e2e/istio/{maintenance,pod-calls,two-servers,waypoint-changes}",
  "test/vm/{selinux,operations,drain,ansible-consul,ansible-dnf,ansible-mesos,ansible-vault}",
  "test/vm/probes/profiles/{adopted,debian-11,debian-13,docker-adopted,ipv6-only,nftables,own-resolver}",
);

function fast(): Stage[] {
  // A sample, the longest first. The full tier runs all tests on hosts, so a new file adds no time here.
  const onHosts = [
    suite("the demo", files("test/e2e/demo/{demo,lab}")),
    suite(
      "tests in network namespaces",
      files(
        "test/netns/{guard,datagrams,redirect,dns,leftovers}",
        "test/netns/{firewall-backend,containers,forgotten,permission,cgroup-rules,own-listeners,local-address,nft-listing}",
      ),
    ),
    ...eachFile(
      files(
        "test/e2e/security/{host-firewall,identity,port-access}",
        "test/e2e/traffic/{http,http2,grpc}",
      ),
    ),
  ];
  const withProductionOptions = files(
    "test/e2e/lifecycle/{releases,releases-defaults,upgrade,executable}",
    "test/e2e/demo/rootless",
    "test/e2e/security/token-in-arguments",
  );
  // The first queue needs the cores, and the second mostly waits.
  return [
    [
      queue(2, UNIT_TESTS.map(shortRun)),
      queue(2, [
        shortRun(CONSUL_TESTS),
        RUNTIME_TESTS,
        ...onHosts.map(shortProcesses),
        ...eachFile([...WORLD, ...withProductionOptions]),
      ]),
    ],
  ];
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

function full(): Stage[] {
  const short = without(files("test/e2e/*/*", "test/netns/*"), WITH_PRODUCTION_OPTIONS);
  const jobsOf = (paths: readonly string[]): Job[] =>
    eachFile(paths).map((job) => (short.includes(job.name) ? shortProcesses(job) : job));
  const elsewhere = [...RUN_ALONE, ...DEMOS, ...FRESH_MACHINES, ...MORE_HOSTS];
  const long = files(
    "test/vm/{ansible,packages,canary,previous-release}",
    "test/vm/**/*",
    "test/soak/soak",
    "test/deno/**/*",
    "test/e2e/{faults,istio,platforms,vault}/*",
  );
  const others = files("test/ansible/collection", "test/browser/*", "test/e2e/*/*", "test/netns/*");
  // The longest come first, so that none runs alone at the end.
  const jobs = [
    shortProcesses(suite("the demo", without(DEMOS, RUN_ALONE))),
    ...jobsOf(without(long, elsewhere)),
    suite("the same calls through Envoy", files("test/differential/**/*")),
    ...[...UNIT_TESTS, CONSUL_TESTS].map(shortRun),
    ...eachFile(WORLD),
    LINT,
    RUNTIME_TESTS,
    ...jobsOf(without(others, [...long, ...elsewhere])),
  ];
  return [[queue(1, jobsOf(RUN_ALONE))], [{ ...queue(2, jobs), concurrencyMax: 7 }]];
}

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
  return [
    [queue(1, eachFile(RUN_ALONE))],
    [queue(1, eachFile(cpuBound)), queue(2, eachFile([...onHosts, ...MORE_HOSTS]))],
    [queue(1, eachFile(FRESH_MACHINES))],
  ];
}

export const TIERS = { fast, full, large };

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
    tool("types", "tsc"),
    ...(hasPage ? [tool("the dashboard's types", "tsc -p registry/dashboard/page")] : []),
    { name: "format and lint", command: [...biome.split(" "), ...changed] },
    suite("imports and docs", files("test/architecture", "test/docs/documents")),
    ...[...UNIT_TESTS.map(shortRun), RUNTIME_TESTS].map((job) => onlyAffected(job, base)),
  ];
  return [queue(3, jobs)];
}
