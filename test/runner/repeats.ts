// The suites of the large tier that repeat what the full tier has tested: under Deno, with another
// backend, on another kind of host, at length, or against one outside system. Each names the code that it
// covers, so that `npm run test:changed` can select it from a diff.
import { readFileSync } from "node:fs";
import { matchesGlob } from "node:path";
import { files } from "./jobs.ts";

export interface Repeat {
  readonly tests: readonly string[];
  /** Globs of paths. A suite also covers its own files. */
  readonly covers: readonly string[];
}

const repeat = (tests: readonly string[], ...covers: readonly string[]): Repeat => ({
  tests: files(...tests.map((pattern) => `test/${pattern}`)),
  covers,
});

const RUNTIME = ["agent/os/**", "build.ts", "package-lock.json"];
const FIREWALL = "agent/redirect/**";
const UNITS = ["systemd/**", "cli/{service,host}/**", "cli/commands/host/**"];
const PLUGINS = [
  "agent/plugin/**",
  "agent/{thread,control}/plugins/**",
  "agent/proxy/filters/plugins/**",
];
const LOGIN = ["agent/{pki,policy,proxy/filters}/oidc/**", "registry/credentials/oidc/**"];
const TELEMETRY = ["agent/observe/**", "agent/{proxy/telemetry,protocol/otlp}/**"];
const HTTP = ["agent/protocol/http{1,2}/**", "agent/proxy/http/**"];
const TASKS = [
  "registry/sources/{task-services,cgroup-roots,runner,platform-client}.ts",
  "agent/redirect/plan/new-tasks.ts",
];

/** The full tier omits these. */
const OWN_SUITES: readonly Repeat[] = [
  // Deno, and other hosts.
  repeat(["deno/mesh-*"], ...RUNTIME, "test/deno/*"),
  repeat(["e2e/hosts/{abi,old-glibc,client}", "vm/{arm64,old-kernel}"], ...RUNTIME),
  repeat(
    ["vm/{checkout,npm-install}", "e2e/demo/npm-install"],
    "build.ts",
    "package.json",
    ".ci/**",
  ),
  repeat(["vm/{packages,package-contents,repository,selinux}"], "systemd/**", "build.ts"),
  repeat(
    ["vm/{canary,previous-release,sessions}"],
    ...UNITS,
    "cli/canary/**",
    "agent/control/upgrade/**",
    "agent/proxy/handover/**",
  ),
  repeat(
    ["vm/{operations,drain,removal,jobs-and-monitoring}"],
    ...UNITS,
    "registry/drain/**",
    "docs/operations/**",
  ),
  repeat(
    ["vm/{backup,own-ca}"],
    "registry/{backup,ca}/**",
    "cli/commands/backup/**",
    "docs/operations/**",
  ),
  repeat(["vm/adopt"], "cli/adopt/**", "registry/adoption/**", "agent/policy/adopt/**"),
  repeat(["vm/systemd-contract"], "test/simulation/world/{kernel,contracts}/**"),
  repeat(
    ["e2e/faults/twin-busy-host"],
    "agent/os/{loop,files}/**",
    "agent/control/{state,supervisor}/**",
  ),
  repeat(["vm/remedies"], "cli/check/**", "test/vm/support/remedies.ts"),
  repeat(["vm/{repair,root-sockets,datagrams}", "vm/probes/**/*"], FIREWALL, "test/vm/probes/**"),
  repeat(["vm/ansible-*", "ansible/collection"], "ansible/**"),
  // Long, large or generated forms of what a shorter test on hosts checks.
  repeat(
    ["e2e/faults/{seeded-faults,twin-restart}", "soak/soak"],
    "agent/proxy/{connection,handover}/**",
    "agent/protocol/mesh/**",
    "agent/control/upgrade/**",
  ),
  repeat(["e2e/faults/stalled-requests"], ...HTTP, "agent/proxy/buffers/**"),
  repeat(
    ["e2e/hosts/many-workloads"],
    "agent/redirect/plan/**",
    "agent/control/{host,identity}/**",
  ),
  repeat(["e2e/security/generated-access"], "registry/changes/review/**"),
  repeat(["e2e/lifecycle/releases-servers"], "registry/store/**", "agent/base/release.ts"),
  // Schedulers, catalogs and other meshes.
  repeat(
    ["e2e/istio/*", "e2e/platforms/{kubernetes,export-writes}"],
    "registry/clusters/**",
    "registry/sources/kubernetes/**",
    "cli/commands/cluster/**",
    "test/{e2e,support}/istio/**",
  ),
  repeat(["e2e/platforms/mesos*"], "registry/sources/mesos/**", ...TASKS),
  repeat(["e2e/platforms/nomad*"], "registry/sources/nomad*", ...TASKS),
  repeat(["e2e/lifecycle/generated-changes"], "registry/staging/**", "test/bench/health/**"),
  repeat(
    [
      "e2e/platforms/consul-cluster",
      "e2e/demo/demo-consul",
      "e2e/lifecycle/{clones-consul,lost-servers}",
    ],
    "registry/{consul,catalog,store}/**",
    "agent/io/consul/**",
  ),
  repeat(["e2e/platforms/import-consul"], "cli/import/consul/**"),
  repeat(
    ["e2e/platforms/json-schema", "e2e/security/operator-api"],
    "agent/api/{schema,operator}/**",
    "registry/http/**",
  ),
  // Envoy and istiod as judges.
  repeat(
    ["differential/*", "differential/workloads/*"],
    "agent/{policy,resilience}/**",
    ...HTTP,
    "test/differential/**",
  ),
  repeat(
    ["differential/{precedence,validation,schemas}/*"],
    "agent/api/**",
    "agent/policy/compile/**",
  ),
  repeat(["differential/plugins/*"], ...PLUGINS, "agent/{protocol,proxy/filters}/ext-proc/**"),
  // Programs beside the agent.
  repeat(
    ["e2e/faults/twin-firewalls", "netns/saved-firewall"],
    FIREWALL,
    "test/e2e/faults/host-programs.ts",
  ),
  repeat(
    ["e2e/lifecycle/floating-address"],
    "agent/control/client/own-addresses.ts",
    "registry/hosts/**",
    "registry/changes/address-claims.ts",
  ),
  repeat(["e2e/hosts/forward-proxy"], "agent/io/**"),
  repeat(
    ["e2e/platforms/patroni", "e2e/traffic/probes"],
    "agent/control/health-checks/**",
    "agent/membership/**",
  ),
  repeat(
    ["e2e/traffic/{peers,headless}", "e2e/security/random-ports"],
    "agent/proxy/{connection,dns}/**",
    "agent/protocol/mesh/**",
    "agent/redirect/plan/dynamic-ports.ts",
  ),
  repeat(
    [
      "e2e/traffic/peers-http",
      "e2e/security/web-servers",
      "e2e/gateways/{from-nginx,uploads-and-errors}",
    ],
    ...HTTP,
    "agent/policy/match/**",
    "agent/proxy/filters/{body-limit,error-page}/**",
  ),
  repeat(["e2e/faults/twin-path-mtu", "e2e/traffic/datagram-replies"], "agent/{proxy,os}/udp/**"),
  repeat(["e2e/traffic/rate-limit-service"], "agent/proxy/filters/rls/**"),
  repeat(
    ["e2e/security/{ext-authz,open-policy-agent}"],
    "agent/{protocol,proxy/filters}/ext-authz/**",
  ),
  repeat(
    ["e2e/security/keycloak", "browser/{oauth2-proxy,single-sign-on,provider-login}"],
    ...LOGIN,
    "registry/auth/**",
  ),
  repeat(
    ["e2e/security/{coraza,oci-modules}", "e2e/programs/rust-plugins"],
    ...PLUGINS,
    "registry/plugins/**",
  ),
  repeat(
    ["e2e/security/{spiffe,vault-login}", "vm/spiffe"],
    "agent/workload-api/**",
    "registry/spiffe/**",
  ),
  repeat(
    ["e2e/security/federation-{spiffe,spire}"],
    "registry/{federation,spiffe}/**",
    "agent/{io/*-chain,os/tls/trust/partner-trust,proxy/inbound/sidecar}.ts",
  ),
  repeat(
    ["e2e/attestation/*", "vm/join-rules"],
    "{registry/hosts,agent/control/identity}/attestation/**",
    "test/support/attestation/**",
  ),
  repeat(["e2e/vault/*"], "registry/credentials/vault/**", "registry/ca/**"),
  repeat(
    ["e2e/observability/{envoy,integrations,logs,prometheus,telemetry,traces}", "browser/recorder"],
    ...TELEMETRY,
  ),
  repeat(
    ["e2e/observability/{audit,audit-proofs}"],
    "{agent,registry,registry/store,cli/commands}/audit/**",
  ),
  repeat(["browser/views"], "registry/dashboard/**"),
];

/** The full tier runs these too, but only with their first backend or runtime. */
const withVariants = (mark: RegExp, ...covers: readonly string[]): Repeat => ({
  tests: files("test/{e2e,netns}/**/*").filter((path) => mark.test(readFileSync(path, "utf8"))),
  covers,
});
const WITH_VARIANTS = [
  withVariants(/withRepeats\((?!"Bun")|BACKENDS_TRIED/, FIREWALL),
  withVariants(/withRepeats\("Bun"/, ...RUNTIME),
  repeat(["deno/suites"], ...PLUGINS),
];

/** Every tier runs these. Only the large one has Mesos' protobuf types, against which they check each message. */
const WITH_MESOS_TYPES: Repeat = {
  tests: files("registry/sources/mesos/*", "registry/tests/sources"),
  covers: ["registry/sources/mesos/**", "test/support/server/mesos-*"],
};

export const REPEATS: readonly Repeat[] = [...OWN_SUITES, ...WITH_VARIANTS, WITH_MESOS_TYPES];
export const LARGE_TIER_ONLY: readonly string[] = OWN_SUITES.flatMap(({ tests }) => tests);

/** The files of all repeats, or of those that cover one of the `changed` paths. */
export function repeatedFiles(changed?: readonly string[]): string[] {
  const isChanged = (glob: string) => changed?.some((path) => matchesGlob(path, glob)) ?? true;
  const selected = REPEATS.flatMap(({ tests, covers }) =>
    covers.some(isChanged) ? tests : tests.filter(isChanged),
  );
  return [...new Set(selected)];
}
