// The operator's actions that a seed can choose. They run one at a time. A command may fail during
// a fault, but must work in a healthy mesh.
import fc from "fast-check";
import type { Call } from "./calls.ts";
import type { Machine } from "./kernel/machine.ts";
import { BUILDS, type CommandResult } from "./mesh.ts";
import { ENDINGS, UserSession } from "./port-forward.ts";
import {
  documentOf,
  isAbsent,
  kindOf,
  metadataOf,
  VARIANTS,
  type VariantName,
} from "./resources.ts";
import { anyHost, anyMember, anyServer, stepKind } from "./step.ts";
import { isHarmless, type Variant } from "./variant.ts";
import type { World } from "./world.ts";

/** Kinds that decide the outcome of calls are the most likely. */
export const anyVariant = fc.oneof(
  fc.constantFrom(...VARIANTS.keys()),
  fc.constantFrom(...[...VARIANTS].flatMap(([name, one]) => (isHarmless(one) ? [] : name))),
);

const anyHarmfulVariant = fc.constantFrom(
  ...[...VARIANTS].flatMap(([name, { breaks }]) => (breaks ? name : [])),
);

/** docs/reference/change-checks.md#exit-codes */
const ROLLED_BACK = 3;
/** Refused, not delivered, or an upgrade that needs a restart. */
const FAILED: readonly unknown[] = [1, 4, 6];
/** A confirmation of broken calls would prevent the rollback. */
const STAGED = "--confirm unpredicted,weaker-security,no-effect,prune";
/** A checked change must notice this many failed calls. */
const FAILURES_MIN = 15;
/** The trials need the first hosts, so no step removes them. */
const TRIAL_HOSTS = 3;
/** A check compares the calls with those of at most this time before it. */
const BASELINE_MS = 30_000;
const ATTEMPTS_MAX = 20;
/** A harmful change, or one whose review a concurrent change has outdated. */
const RIGHT_REFUSAL = /--confirm \S*(?:broken-calls|unverified)|differ from the dry run/;
/** `--wait` is right to name the hosts that `scale-in` has just powered off. */
const ONLY_POWERED_OFF = /not on version \d+:(?:,? spare-temporary\d+)+$/m;

async function attempt(world: World, line: string, machine?: Machine): Promise<CommandResult> {
  const { mesh, model, nowMs } = world;
  const result = await mesh.meshctl(line, machine);
  if (
    FAILED.includes(result.status) &&
    !RIGHT_REFUSAL.test(result.err) &&
    !ONLY_POWERED_OFF.test(result.err) &&
    model.isHealthySince(nowMs) &&
    !model.removed.has(machine ?? mesh.outside)
  )
    world.fail("healing", `meshctl ${line} failed in a healthy mesh: ${result.err}`);
  return result;
}

/** Repeats a command until it succeeds, as an operator does during a fault. */
export async function insist(
  world: World,
  line: string,
  machine?: Machine,
  done = /^$./,
): Promise<string> {
  for (let tries = 1; ; tries++) {
    const { status, out, err } = await world.mesh.meshctl(line, machine);
    if (status === 0 || done.test(err)) return out;
    if (tries === ATTEMPTS_MAX) world.fail("healing", `meshctl ${line} keeps failing: ${err}`);
    await world.sleep(5_000);
  }
}

/** Runs a command that changes one resource to one of `names`. */
async function change(
  world: World,
  names: readonly VariantName[],
  line: string,
): Promise<CommandResult> {
  const { model } = world;
  const kind = kindOf(names[0] as VariantName);
  const before = model.stored.get(kind) ?? new Set();
  for (const name of names) model.propose(name);
  const result = await attempt(world, line);
  const isDelivered = result.err.includes(`${world.mesh.hosts.length} connected agents run`);
  if (result.status === 0) model.resolve(kind, names, isDelivered);
  else if (result.status === ROLLED_BACK || /nothing was (stored|changed)/.test(result.err))
    model.resolve(kind, before);
  else model.resolve(kind, [...before, ...names]);
  return result;
}

async function apply(
  world: World,
  name: VariantName,
  option: string,
): Promise<CommandResult | undefined> {
  if (!world.supports(name)) return undefined;
  const kind = kindOf(name);
  const metadata = metadataOf(kind);
  const command = isAbsent(name)
    ? `delete ${kind} ${metadata.name} -n ${metadata.namespace} --ignore-not-found`
    : `apply -f ${world.write(name, [documentOf(name)])}`;
  return change(world, [name], `${command} ${option}`);
}

async function join(world: World, host: Machine): Promise<void> {
  const { mesh } = world;
  for (let tries = 1; !(await mesh.join(host, world.versionOn(host))); tries++) {
    if (tries === ATTEMPTS_MAX) world.fail("healing", `${host.name} cannot join`);
    await world.sleep(5_000);
  }
  await insist(world, "host wait", host);
}

async function restart({ mesh, model }: World, machine: Machine): Promise<void> {
  using _ = model.disrupt("restart", "restarts", [machine]);
  mesh.services.get(machine)?.restart();
  await mesh.untilReady(machine);
}

async function upgrade(world: World, host: Machine): Promise<void> {
  world.installBuild(200);
  using _ = world.model.disrupt("upgrade", "datagrams", [host]);
  await attempt(world, "upgrade", host);
}

/** The failed calls that began in an interval. */
const failuresBetween = ({ invariants }: World, fromMs: number, untilMs: number): Call[] =>
  invariants.failed.filter(({ startMs }) => fromMs <= startMs && startMs <= untilMs);

/** A change that fails calls must not pass, and one that fails none must not be rolled back. */
async function stage(world: World, name: VariantName): Promise<void> {
  const { model, nowMs } = world;
  const variant = VARIANTS.get(name) as Variant;
  const status = (await apply(world, name, STAGED))?.status;
  if (!model.isHealthySince(nowMs)) return;
  // An error that only replaces another one is no harm.
  const isAffected = (call: Call) => variant.breaks?.(call);
  const wasFailing = failuresBetween(world, nowMs - BASELINE_MS, nowMs).some(isAffected);
  const failures = failuresBetween(world, nowMs, world.nowMs);
  const { length } = failures.filter(isAffected);
  if (status === 0 && !wasFailing && length >= FAILURES_MIN)
    world.fail("false-success", `${name} counts as verified, although ${length} calls failed`);
  if (status === ROLLED_BACK && isHarmless(variant) && failures.length === 0)
    world.fail("false-rollback", `${name} was rolled back, although no call failed`);
}

const INSPECTIONS = ["host list", "server list", "stat", "describe workload web", "policy quota"];

const status = fc.constantFrom(200, 200, 404, 503);

export const ACTIONS = {
  apply: stepKind(8, { variant: anyVariant, via: anyServer }, (world, { variant, via }) =>
    apply(world, variant, `--now --yes --wait 3s --context ${via}`),
  ),

  /** Several operators change different kinds at once, and then revert them through other servers. */
  "apply-and-revert": stepKind(
    3,
    { variants: fc.uniqueArray(anyVariant, { selector: kindOf, minLength: 1, maxLength: 3 }) },
    async (world, { variants }) => {
      await Promise.all(
        variants.map(async (variant, i) => {
          const [before = variant] = world.model.stored.get(kindOf(variant)) ?? [];
          await apply(world, variant, `--now --yes --context server${i}`);
          await apply(world, before, `--now --yes --context server${(i + 1) % 3}`);
        }),
      );
    },
  ),

  /** A spare host starts the app, and then joins its Workload. */
  "scale-up": stepKind(2, {}, async (world) => {
    const { mesh, model, endpoints } = world;
    const host = mesh.hosts[1 + endpoints.length];
    if (host === undefined || model.removed.has(host)) return;
    using _ = model.disrupt("scale-up", "moves", [host]);
    endpoints.push(host);
    mesh.addProgram(host, "web", () => world.startApp(host));
    await insist(world, `host set ${host.name} --label web=v1`);
  }),

  renew: stepKind(2, { on: anyHost }, (world, { on }) =>
    attempt(world, "host renew", world.machine(on)),
  ),

  inspect: stepKind(1, { via: anyServer }, async (world, { via }) => {
    for (const line of INSPECTIONS) await attempt(world, `${line} --context ${via}`);
  }),

  /** The audit log must extend a checkpoint until the end. */
  checkpoint: stepKind(1, {}, async (world) => {
    world.mesh.outside.disk.install(
      "/root/checkpoint",
      await insist(world, "auth audit checkpoint"),
    );
    world.finalChecks.set("audit", () => insist(world, "auth audit verify /root/checkpoint"));
  }),

  "revoke-operator": stepKind(1, { via: anyServer }, async (world, { via }) => {
    const { mesh } = world;
    const name = `operator-${Math.floor(world.nowMs)}`;
    const { status, out } = await attempt(
      world,
      `auth operator create ${name} --role admin -o json`,
    );
    if (status !== 0) return;
    if ((await attempt(world, `auth operator revoke ${name} --context ${via}`)).status !== 0)
      return;
    world.finalChecks.set(name, async () => {
      for (const server of mesh.servers)
        if (
          (await mesh.meshctl(mesh.loginCommand(server, JSON.parse(out).token, name))).status === 0
        )
          world.fail("revocation", `${server.name} accepts the revoked ${name}`);
    });
  }),

  "port-forward": stepKind(
    3,
    { ending: fc.constantFrom(...ENDINGS), upgrades: fc.option(anyHost) },
    (world, { ending, upgrades }) =>
      new UserSession({
        world,
        insist: (...command) => insist(world, ...command),
        meanwhile: async () => upgrades && upgrade(world, world.machine(upgrades)),
      }).run(ending),
  ),

  stage: stepKind(4, { variant: fc.oneof(anyVariant, anyHarmfulVariant) }, (world, { variant }) =>
    stage(world, variant),
  ),

  /** For handwritten scenarios: an agent is replaced `ms` into a staged change, which must not alter the result. */
  "stage-and-replace": stepKind(
    0,
    {
      document: fc.object(),
      isHarmful: fc.boolean(),
      how: fc.constantFrom("upgrade", "restart"),
      on: anyHost,
      ms: fc.nat(),
    },
    async (world, { document, isHarmful, how, on, ms }) => {
      const { mesh, model } = world;
      using _ = isHarmful ? model.disrupt("stage-and-replace", "breaks", mesh.hosts) : undefined;
      const [{ status }] = await Promise.all([
        mesh.meshctl(`apply -f ${world.write("staged", [document])} ${STAGED}`),
        world.sleep(ms).then(() => ({ upgrade, restart })[how](world, world.machine(on))),
      ]);
      if (status !== (isHarmful ? ROLLED_BACK : 0))
        world.fail(
          isHarmful ? "false-success" : "healing",
          `a staged change exited with ${status} after the ${how} of ${on}`,
        );
    },
  ),

  undo: stepKind(3, { variant: anyVariant, via: anyServer }, async (world, { variant, via }) => {
    const [before = variant, ...others] = world.model.stored.get(kindOf(variant)) ?? [];
    const result = await apply(world, variant, "--now --yes -o json");
    if (result?.status !== 0 || before === variant || others.length > 0) return;
    await change(
      world,
      [before],
      `resource undo ${JSON.parse(result.out).version} --now --yes --context ${via}`,
    );
  }),

  drain: stepKind(2, { on: fc.constantFrom("vm1", "vm2", "vm3") }, async (world, { on }) => {
    const host = world.machine(on);
    if (world.model.removed.has(host)) return;
    using _ = world.model.disrupt("drain", "moves", [host]);
    await world.mesh.meshctl(`host drain ${host.name} --delay 1s --timeout 10s`);
    await insist(world, `host undrain ${host.name} --skip-check`);
  }),

  upgrade: stepKind(4, { on: anyHost }, (world, { on }) => upgrade(world, world.machine(on))),

  /** The new process dies. If it had accepted connections, they are lost. */
  "failed-upgrade": stepKind(2, { on: anyHost, ms: fc.nat(500) }, async (world, { on, ms }) => {
    const host = world.machine(on);
    const processes = () => world.mesh.services.get(host)?.processes ?? [];
    const before = processes();
    world.installBuild(200);
    using _ = world.model.disrupt("failed-upgrade", "breaks", [host]);
    const command = world.mesh.meshctl("upgrade", host);
    await world.sleep(100 + ms);
    for (const one of processes()) if (!before.includes(one)) one.kill("SIGKILL");
    await command;
  }),

  "roll-back": stepKind(1, { on: anyHost }, async (world, { on }) => {
    const host = world.machine(on);
    // A build otherwise qualifies only after 10 healthy minutes.
    const previous = `${BUILDS}/builds/${world.installBuild(200)}`;
    host.disk.install("/var/lib/ironmesh/agent/build-previous", previous, "link");
    using _ = world.model.disrupt("roll-back", "datagrams", [host]);
    await attempt(world, "upgrade --rollback", host);
  }),

  "canary-upgrade": stepKind(2, { status }, async (world, { status }) => {
    const { mesh, model, invariants, nowMs } = world;
    world.installBuild(status);
    using _ = model.disrupt("canary-upgrade", "datagrams", mesh.hosts);
    const wasHealthy =
      !failuresBetween(world, nowMs - BASELINE_MS, nowMs).some(({ isAppError }) => isAppError) &&
      world.setup.v2Status === 200;
    const result = await mesh.meshctl(
      "upgrade --canary --stage-duration 20s --min-calls 5 --percent 50 --batch-percent 100",
    );
    const failures = invariants.failed.filter(
      (call) => call.isAppError && call.startMs > nowMs,
    ).length;
    if (wasHealthy && status !== 200 && result.status === 0 && failures >= FAILURES_MIN)
      world.fail(
        "false-success",
        `a canary upgrade passed, although its build gave ${status} to ${failures} calls`,
      );
    const hasFailed = failuresBetween(world, nowMs, world.nowMs).length > 0;
    if (
      result.status === ROLLED_BACK &&
      !hasFailed &&
      status === 200 &&
      model.isHealthySince(nowMs)
    )
      world.fail("false-rollback", "a canary upgrade was rolled back, although no call failed");
    for (const build of world.builds.keys()) world.builds.set(build, 200);
    // After an unknown result, a canary rolls back by itself.
    while (mesh.hosts.some(({ disk }) => disk.find("/var/lib/ironmesh/agent/build-canary")))
      await world.sleep(1_000);
  }),

  restart: stepKind(2, { on: anyMember }, (world, { on }) => restart(world, world.machine(on))),

  "set-workers": stepKind(2, { on: anyHost, count: fc.nat(3) }, (world, { on, count }) => {
    world.mesh.hostOptions.set(world.machine(on), [`--workers=${count}`]);
    return restart(world, world.machine(on));
  }),

  /** A host of a scaling group joins, and then shuts down or loses power. The final checks need it gone. */
  "scale-in": stepKind(1, { isOrderly: fc.boolean() }, async (world, { isOrderly }) => {
    const host = world.mesh.addTemporaryHost();
    const options = "--group spare --max-hosts 99 --ttl 90d --remove-after 10s -o json";
    host.disk.install(
      "/root/token",
      JSON.parse(await insist(world, `host token create ${options}`)).token,
    );
    await insist(world, "join --token-file /root/token --no-service --no-check", host);
    await world.mesh.startAgent(host);
    await world.sleep(3_000);
    world.mesh.services.get(host)?.disable();
    if (isOrderly) await world.sleep(2_000);
    host.powerOff();
  }),

  join: stepKind(1, {}, async (world) => {
    await join(world, world.mesh.addHost());
    world.addClient({
      protocol: "http",
      as: "alice",
      host: world.mesh.hosts.length - 1,
      everyMs: 1_000,
      connections: 1,
      callsPerConnection: 5,
      whenSlow: "wait",
    });
  }),

  /** The removed host keeps running, as a stolen one would. */
  remove: stepKind(2, {}, async (world) => {
    const { mesh, model } = world;
    const host = mesh.hosts
      .slice(Math.max(TRIAL_HOSTS, 1 + world.endpoints.length))
      .find((one) => !model.removed.has(one));
    if (host === undefined) return;
    model.removed.set(host, Number.POSITIVE_INFINITY);
    await insist(world, `host remove ${host.name} --yes`, undefined, /no host/);
    model.removed.set(host, world.nowMs);
  }),

  revoke: stepKind(
    1,
    { on: anyHost, account: fc.constantFrom("web", "alice") },
    async (world, { on, account }) => {
      const host = world.machine(on);
      using _ = world.model.disrupt("revoke", "breaks", [host]);
      await world.mesh.meshctl(`ca revoke ${host.name} default/${account} --reissue`);
      await world.untilFaultsEnd();
    },
  ),

  "rotate-root": stepKind(2, { on: anyServer }, async (world, { on }) => {
    const { status } = await attempt(world, "ca rotate --yes", world.machine(on));
    if (status !== 0) await insist(world, "ca rotate --resume", world.machine(on), /no rotation/);
  }),
};
