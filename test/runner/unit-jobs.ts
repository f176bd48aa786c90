// The jobs of the tests that need no hosts. Files of one job share a process, so each module loads once.
import { files, shortRun, simulated, suite, without } from "./jobs.ts";
import type { Job } from "./runner.ts";

/**
 * The fast tier omits these. Each sweeps a feature that a shorter test covers there: with generated
 * cases, a fault at every step, a measure of its cost, or the second store.
 */
export const SWEEPS = files(
  // Generated cases, and mutations of fields.
  "agent/policy/{fail-closed/closed-properties,explain/tests/explain-properties}",
  "agent/proxy/{tests/sockets,http/tests/interleaving}",
  "cli/{base/safe-text,change/coverage}",
  "registry/delegation/captures",
  "registry/{push/tests/incremental,diagnose/explain-mesh,replay/tests/settings,replay/tests/live-decisions}",
  "test/{documents/reviewed-access,golden/parts,routes/fields,routes/destinations,decisions/fields}",
  "test/fuzz/*",
  // Faults and floods.
  "agent/membership/tests/silent-members",
  "agent/proxy/{tests/faults,http/tests/http2-faults,handover/relay-mover}",
  "agent/proxy/{inbound/tests/hbone-sharing,gateway/tests/frame-floods}",
  "registry/{tests/kill-nine,staging/concurrency,backup/rotation}",
  "test/conformance/http2/floods",
  // Costs, and hours of virtual time.
  "agent/{live-heap,resilience/fair-shares}",
  "agent/{proxy/tests/http2-garbage,proxy/tests/snapshot-memory,os/tls/tests/snapshot-memory}",
  "registry/{push/tests/deltas,push/tests/change-cost,sources/kubernetes/pod-changes}",
  "registry/{traffic/outages/outage-detector,dashboard/page/graph/layout}",
  // More of Consul and of an OpenID provider, and the checks of benchmarks and stand-ins.
  "registry/{store/consul,tests/catalog-on-consul,tests/restored-store}",
  "agent/proxy/filters/oidc/tests/{sessions,claims}",
  "test/{bench/**/*,simulation/world/contracts/contracts}",
);

/** These mostly wait for Consul or for a server in its own process. */
const WITH_CONSUL = files(
  "registry/tests/{on-consul,catalog-on-consul,kill-nine,hostile-host,restored-store}",
  "registry/store/consul",
);
/** It starts a process with its own options. */
const WORLD = files("test/simulation/world/world");
/** `npm run check` omits these. */
export const SLOW_TO_START = [...WITH_CONSUL, ...WORLD];

/** These measure the runtime, so they keep its default options. */
const OF_RUNTIME = without(
  files("agent/os/**/*", "agent/proxy/tests/http2-garbage"),
  files("agent/os/tls/**/*"),
);

const repetitive = (job: Job): Job => shortRun(simulated(job));

/** A file belongs to the first job that lists it. */
const JOBS: readonly (readonly [name: string, paths: string[], withOptions: (job: Job) => Job])[] =
  [
    ["registry with Consul", WITH_CONSUL, shortRun],
    ["the simulated mesh", WORLD, (job) => job],
    ["agent/os and allocations", OF_RUNTIME, (job) => job],
    // These run hundreds of instances of one component.
    [
      "simulations",
      files("agent/membership/tests/*", "registry/quota/*", "test/simulation/**/*"),
      repetitive,
    ],
    ["agent/proxy", files("agent/proxy/**/*", "test/conformance/**/*"), repetitive],
    ["agent", files("agent/**/*"), shortRun],
    // Both halves of the registry often wait for timers.
    [
      "registry: changes",
      files("registry/{adoption,changes,drain,push,replay,rollout,staging,traffic}/**/*"),
      shortRun,
    ],
    ["registry", files("registry/**/*"), shortRun],
    ["cli", files("cli/**/*"), shortRun],
    [
      "tables and docs",
      files(
        "test/{architecture,ansible/files}",
        "test/{bench,contract,golden,decisions,demo,docs,documents,routes,runner,support}/**/*",
      ),
      shortRun,
    ],
    ["fuzz", files("test/fuzz/*"), shortRun],
    ["formats", files("test/formats/**/*"), shortRun],
  ];

export function unitJobs(omitted: readonly string[] = []): Job[] {
  const taken = [...omitted];
  return JOBS.flatMap(([name, paths, withOptions]) => {
    const own = without(paths, taken);
    taken.push(...own);
    return own.length === 0 ? [] : [withOptions(suite(name, own))];
  });
}
