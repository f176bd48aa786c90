// Runs a seed's trials on the healed mesh. A trial shows that one feature acts: it gets a site, provokes
// the feature, and compares the outcome with the users' pages. No fault overlaps it, so nothing is excused.
//
//   create the sites -> call each -> apply the variants -> `expects` -> remove the variants -> call each
//
// The variants' trials run at the same time. Those that affect the whole mesh, and the trials of faults
// and operations, then run one after the other.
import { expect } from "bun:test";
import type { Machine } from "#test/simulation/world/kernel/machine.ts";
import {
  ABSENT,
  ALL_VARIANTS,
  documentOf,
  kindOf,
  type VariantName,
} from "#test/simulation/world/resources.ts";
import type { Variant } from "#test/simulation/world/variant.ts";
import {
  edgeWorkload,
  extensionProviders,
  GUEST,
  guestWorkload,
  otherWorkloads,
  ROOT_NAMESPACE,
  resource,
} from "#test/simulation/world/variants/documents.ts";
import type { World } from "#test/simulation/world/world.ts";
import { CHANGE_TRIALS } from "./changes.ts";
import { expectSuccesses, sumSeries } from "./expectations.ts";
import { IDENTITY_TRIALS } from "./identities.ts";
import { untilHealed } from "./operation.ts";
import { OUTAGE_TRIALS } from "./outages.ts";
import { REPLACEMENT_TRIALS } from "./replacements.ts";
import { SITE_MARKER, Site } from "./site.ts";

/** They leave the mesh healthy. */
const OPERATIONS = new Map(
  Object.entries({ ...OUTAGE_TRIALS, ...REPLACEMENT_TRIALS, ...CHANGE_TRIALS, ...IDENTITY_TRIALS }),
);
export const TRIAL_NAMES: readonly string[] = [...ALL_VARIANTS.keys(), ...OPERATIONS.keys()];

/** Compiling costs the square of the namespaces. */
const BATCH_MAX = 14;
const PATIENCE_MS = 400_000;
const GATEWAY_BASE = [
  "KubernetesGateway",
  "HTTPRoute",
  "GRPCRoute",
  "TCPRoute",
  "UDPRoute",
] as const;

interface Trial {
  readonly name: string;
  readonly site: Site;
  readonly variant: Variant | undefined;
  /** The resources without the variant, and with it, by their identity. */
  readonly base: ReadonlyMap<string, object>;
  readonly changed: ReadonlyMap<string, object>;
}

export class Trials {
  readonly #world: World;
  readonly #sites = new Map<string, Site>();
  readonly #failures: string[] = [];

  constructor(world: World) {
    this.#world = world;
  }

  onLine(line: string): void {
    if (this.#sites.size > 0) this.#sites.get(`${/trial-\d+/.exec(line)}`)?.lines.push(line);
  }

  onPayload(from: Machine, to: Machine, bytes: Buffer): void {
    const { hosts } = this.#world.mesh;
    if (this.#sites.size === 0 || !hosts.includes(from) || !hosts.includes(to)) return;
    const start = bytes.indexOf(SITE_MARKER);
    if (start < 0) return;
    const site = this.#sites.get(
      `${/trial-\d+/.exec(bytes.toString("latin1", start, start + 30))}`,
    );
    if (site !== undefined) site.hasSentPlaintext = true;
  }

  /** The namespace `default` must be empty. All failures become one violation. */
  async run(names: readonly string[]): Promise<void> {
    if (names.length === 0) return;
    const trials = names.map((name) => this.#prepare(name));
    const isAlone = ({ variant }: Trial) => variant === undefined || variant.needs === "mesh";
    const together = trials.filter((trial) => !isAlone(trial));
    const batches = [
      ...Map.groupBy(together, (_, i) => Math.floor(i / BATCH_MAX)).values(),
      ...trials.filter(isAlone).map((trial) => [trial]),
    ];
    // The trials compare times, and together they would overload a slow thread.
    for (const host of this.#world.mesh.hosts) host.stepMsMax = 0;
    await this.#grant(trials);
    try {
      for (const batch of batches) await this.#runBatch(batch);
    } finally {
      // A failed trial explains a command that fails after it.
      if (this.#failures.length > 0)
        this.#world.fail("effect", this.#failures.join("\n  effect: "));
    }
  }

  async #runBatch(batch: readonly Trial[]): Promise<void> {
    for (const { site } of batch)
      for (const version of ["v1", "v2"] as const) site.startApp(version);
    await (batch[0]?.variant ? this.#runVariants(batch) : this.#runOperation(batch[0] as Trial));
    await this.#remove(batch);
  }

  #prepare(name: string): Trial {
    if (!TRIAL_NAMES.includes(name))
      throw new Error(`no trial is named ${name}: use one of ${TRIAL_NAMES}`);
    const site = new Site(this.#world.mesh, this.#sites.size);
    this.#sites.set(site.namespace, site);
    site.mesh.trace("trial", `${site.namespace} is ${name}`);
    const variant = ALL_VARIANTS.get(name as VariantName);
    const byIdentity = (documents: readonly object[]) =>
      new Map(documents.map((one) => site.own(one)).map((one) => [identityOf(one), one]));
    const gateway = () => [
      edgeWorkload({ "gateway.networking.k8s.io/gateway-name": "web" }),
      ...GATEWAY_BASE.map((kind) => documentOf(`${kind}/base`, site)),
    ];
    const base = [
      ...otherWorkloads(site),
      documentOf("Workload/base", site),
      documentOf("DestinationRule/base", site),
      ...(variant?.needs === "gateway" ? gateway() : []),
    ];
    const changed = variant
      ? [documentOf(name as VariantName, site), ...(variant.with?.(site) ?? [])]
      : [];
    return { name, site, variant, base: byIdentity(base), changed: byIdentity(changed) };
  }

  async #grant(trials: readonly Trial[]): Promise<void> {
    const accounts = (...names: string[]) =>
      trials.flatMap(({ site }) => names.map((name) => `${site.namespace}/${name}`)).join(" ");
    const { mesh } = this.#world;
    await mesh.require(
      `host grant add vm0 ${GUEST.namespace}/guest ${accounts("alice", "bob", "edge", "web")} --yes`,
    );
    for (const host of ["vm1", "vm2"])
      await mesh.require(`host grant add ${host} ${accounts("web")} --yes`);
  }

  async #change(verb: "apply" | "delete", documents: readonly object[]): Promise<void> {
    if (documents.length === 0) return;
    const world = this.#world;
    const options = verb === "delete" ? " --ignore-not-found" : "";
    await world.mesh.require(
      `${verb} -f ${world.write("trials", documents)} --now --yes --wait${options}`,
    );
  }

  async #runVariants(trials: readonly Trial[]): Promise<void> {
    const places = trials.flatMap(({ site, variant }) =>
      variant?.needs === "providers" ? site : [],
    );
    const spec = places.length > 0 ? { extensionProviders: extensionProviders(places) } : {};
    const meshConfig = resource("MeshConfig", "mesh", spec, { namespace: ROOT_NAMESPACE });
    const all = (pick: (trial: Trial) => Iterable<object>) =>
      trials.flatMap((one) => [...pick(one)]);
    await this.#change("apply", [meshConfig, guestWorkload(), ...all(({ base }) => base.values())]);
    // The variant must also act on connections that are already open.
    await this.#check(trials, async ({ site }) => expectSuccesses([await site.request()]));
    await this.#change(
      "apply",
      all(({ changed }) => changed.values()),
    );
    await this.#check(trials, ({ site, variant }) => variant?.expects(site));
    const metrics = await trials[0]?.site.scrape("alice");
    // A Telemetry starts new series.
    const counted = trials.filter(({ name }) => kindOf(name as VariantName) !== "Telemetry");
    await this.#check(counted, ({ site }) => expectCounted(site, `${metrics}`));
    const added = ({ base, changed }: Trial) => [...changed].filter(([key]) => !base.has(key));
    await this.#change(
      "delete",
      all((trial) => added(trial).map(([, one]) => one)),
    );
    await this.#change(
      "apply",
      all(({ base, changed }) => [...changed.keys()].flatMap((key) => base.get(key) ?? [])),
    );
    await this.#check(trials, ({ site }) => ABSENT.expects(site));
  }

  async #runOperation(trial: Trial): Promise<void> {
    const { mesh } = this.#world;
    await this.#change("apply", [guestWorkload(), ...trial.base.values()]);
    await this.#check([trial], ({ name, site }) => OPERATIONS.get(name)?.(site, this.#world));
    // A failed trial can leave machines off.
    for (const machine of [mesh.consul, ...mesh.servers, ...mesh.hosts]) machine.powerOn();
    await this.#check([trial], ({ site }) => untilHealed(site));
  }

  async #remove(trials: readonly Trial[]): Promise<void> {
    await this.#check(trials, ({ site }) =>
      expect(site.hasSentPlaintext, "plaintext between agents").toBe(site.allowsPlaintext),
    );
    for (const { site } of trials) site.stop();
    const documents = trials.flatMap(({ site, base }) => [...base.values(), ...site.applied]);
    await this.#change("delete", [
      ...new Map(documents.map((one) => [identityOf(one), one])).values(),
    ]);
  }

  async #check(trials: readonly Trial[], check: (trial: Trial) => unknown): Promise<void> {
    const { scheduler } = this.#world.mesh;
    const run = async (trial: Trial): Promise<void> => {
      const late = Promise.withResolvers();
      const limit = scheduler.after(PATIENCE_MS, () => {
        late.reject(new Error("a call or a command hangs"));
        scheduler.settle();
      });
      try {
        await Promise.race([check(trial), late.promise]);
      } catch (error) {
        const failure = `${trial.name} in ${trial.site.namespace}: ${describe(error as Error)}`;
        this.#failures.push(failure);
        trial.site.mesh.trace("trial failed", failure);
      }
      limit.cancel();
    };
    await Promise.all(trials.map(run));
  }
}

function identityOf(document: object): string {
  const { apiVersion, kind, metadata } = document as ReturnType<typeof resource>;
  return `${apiVersion} ${kind} ${(metadata as { namespace?: string }).namespace} ${metadata.name}`;
}

/** The client's agent has counted each of alice's HTTP responses once, under its status. */
function expectCounted({ results, namespace }: Site, metrics: string): void {
  const own = results.filter(
    ({ request, status }) =>
      (request.as ?? "alice") === "alice" && request.protocol !== "grpc" && status > 0,
  );
  const labels = ['reporter="source"', `/ns/${namespace}/sa/alice"`, 'request_protocol="http"'];
  for (const [status, { length }] of Map.groupBy(own, (one) => one.status))
    expect(
      sumSeries(metrics, "istio_requests_total", ...labels, `response_code="${status}"`),
      `istio_requests_total of ${status}`,
    ).toBe(length);
}

/** The message, and the lines of the trial that threw. */
function describe({ message, stack = "" }: Error): string {
  const places = stack.match(
    /(?<=world\/)(?:variants|trials)\/(?!trials|expectations)[\w-]+\.ts:\d+/g,
  );
  return `${message.replace(/\s+/g, " ").trim().slice(0, 700)} (${places?.join(", ") ?? "trials.ts"})`;
}
