// Two teams and an admin make generated changes to a real Mesh. The oracle reads what each host
// receives, resolves users as that host would, and shares no code with the rules under test.
import { expect, test } from "bun:test";
import fc from "fast-check";
import type { ResourceDocument } from "#agent/api/schema/document.ts";
import type { UnitBody } from "#agent/api/session/session.ts";
import { SILENT_LOG } from "#agent/base/log.ts";
import { escalationCheck } from "#registry/auth/escalation-check.ts";
import { writerCheck } from "#registry/auth/writer-rules.ts";
import { configureHost, setServiceAccounts } from "#registry/changes/host-changes.ts";
import { Mesh } from "#registry/changes/mesh.ts";
import { Hub } from "#registry/push/hub.ts";
import { SqliteStore } from "#registry/store/sqlite.ts";
import { keyOf } from "#registry/store/store.ts";
import { VirtualClock } from "#test/support/base/virtual-clock.ts";

type Labels = Record<string, string>;
interface Spec {
  hosts?: string[];
  hostSelector?: { matchLabels: Labels };
  serviceAccount?: string;
  process?: { user?: string; uid?: number; others?: true };
  services?: { name: string; ports: { port: number; targetPort: number }[] }[];
  users?: string[];
  ports?: number[];
  [field: string]: unknown;
}
interface Document {
  apiVersion: string;
  kind: string;
  metadata: { name: string; namespace: string; labels?: Labels };
  spec: Spec;
}

const HOSTS = ["h1", "h2", "h3"];
const TEAMS = ["a", "b"] as const;
/** The passwd file of every host. */
const UIDS: Record<string, number> = {
  root: 0,
  "a-1": 11,
  "a-2": 12,
  "b-1": 21,
  "b-2": 22,
  db: 30,
};
const OWN_PORTS = { a: [8001, 8002], b: [8003, 8004] };
const PORTS = [8001, 8002, 8003, 8004, 9000];
const ENTRY_LABELS = { entry: "yes" };

const resource = (kind: string, namespace: string, name: string, spec: Spec): Document => ({
  apiVersion: /Entry|Group/.test(kind) ? "networking.istio.io/v1" : "ironmesh.dev/v1",
  kind,
  metadata: { name, namespace },
  spec,
});
const oneOf = <const T>(...values: readonly T[]) => fc.constantFrom(...values);
const mostly = <T>(usual: fc.Arbitrary<T>, rare: fc.Arbitrary<T>) =>
  fc.oneof({ arbitrary: usual, weight: 5 }, { arbitrary: rare, weight: 1 });
const selecting = (matchLabels: Labels): Spec => ({ hostSelector: { matchLabels } });
const listing = fc.subarray(HOSTS, { minLength: 1 }).map((hosts): Spec => ({ hosts }));
const anyPlace = fc.oneof(
  listing,
  oneOf<Labels>({ team: "a" }, { team: "b" }, { tier: "web" }).map(selecting),
);
const anyProcess = fc.oneof(
  oneOf(...Object.keys(UIDS)).map((user) => ({ user })),
  oneOf(11, 21, 30).map((uid) => ({ uid })),
);

/** `team` makes it likely to fit that team's first Delegation. */
const workload = (namespace: string, names: string[], team?: "a" | "b") =>
  fc
    .record({
      name: oneOf(...names),
      place: team ? mostly(fc.oneof(listing, oneOf(selecting({ team }))), anyPlace) : anyPlace,
      process: team
        ? mostly(oneOf({ user: `${team}-1` }, { user: `${team}-2` }), anyProcess)
        : anyProcess,
      port: team ? mostly(oneOf(...OWN_PORTS[team]), oneOf(...PORTS)) : oneOf(...PORTS),
      account: mostly(oneOf(undefined), oneOf("group", "admins")),
      labels: mostly<Labels>(oneOf({}), oneOf(ENTRY_LABELS)),
    })
    .map(({ name, place, process, port, account = name, labels }): Document => {
      const services = [{ name: `${namespace}-${name}`, ports: [{ port: 80, targetPort: port }] }];
      const spec = { ...place, serviceAccount: account, process, services };
      return {
        ...resource("Workload", namespace, name, spec),
        metadata: { name, namespace, labels },
      };
    });

const byTeam = oneOf(...TEAMS).chain((team) =>
  fc.oneof(
    {
      weight: 6,
      arbitrary: fc
        .uniqueArray(workload(team, ["w1", "w2", "w3"], team), {
          minLength: 1,
          maxLength: 2,
          selector: ({ metadata }) => metadata.name,
        })
        .map((put) => ({ is: "write", by: team, put }) as const),
    },
    { weight: 1, arbitrary: fc.record({ is: oneOf("delete"), by: oneOf(team), at: fc.nat(9) }) },
    {
      weight: 2,
      arbitrary: fc.record({
        is: oneOf("edit"),
        by: oneOf(team),
        at: fc.nat(9),
        host: oneOf(undefined, ...HOSTS),
      }),
    },
  ),
);
const delegation = fc
  .record({
    team: oneOf(...TEAMS),
    place: anyPlace,
    users: fc.subarray(["a-*", "b-*", "a-1", "b-2", "db"], { minLength: 1, maxLength: 2 }),
    ports: fc.subarray(PORTS, { maxLength: 3 }),
    name: oneOf("first", "second"),
  })
  .map(({ team, place, name, ...rest }) =>
    resource("Delegation", team, name, { ...place, ...rest }),
  );
const entry = fc.tuple(oneOf(...TEAMS), oneOf(...PORTS)).map(([team, number]) =>
  resource("ServiceEntry", team, "entry", {
    hosts: [`${team}.example.com`],
    resolution: "STATIC",
    location: "MESH_INTERNAL",
    ports: [{ number, name: "tcp", protocol: "TCP" }] as never,
    workloadSelector: { labels: ENTRY_LABELS },
  }),
);
const hostLabels = fc.record({ team: oneOf(...TEAMS), tier: oneOf("web") }, { requiredKeys: [] });
const byAdmin = fc.oneof(
  fc.record({
    is: oneOf("write"),
    by: oneOf("admin"),
    isForced: fc.boolean(),
    put: fc.tuple(
      fc.oneof(delegation, entry, workload("ops", ["w1", "w2"]), workload("a", ["admins"])),
    ),
  }),
  fc.record({ is: oneOf("delete"), by: oneOf("admin"), isForced: fc.boolean(), at: fc.nat(9) }),
  fc.record({ is: oneOf("label"), host: oneOf(...HOSTS), labels: hostLabels }),
  fc.record({
    is: oneOf("grant"),
    host: oneOf(...HOSTS),
    account: oneOf("a/admins", "a/w1", "b/w1"),
  }),
);
const step = fc.oneof(byTeam, byAdmin);
type Step = typeof step extends fc.Arbitrary<infer T> ? T : never;

async function openMesh(isBySelector: boolean) {
  const clock = new VirtualClock();
  const store = new SqliteStore({ path: ":memory:", epoch: 1 });
  const signer = { sign: () => Promise.reject(new Error("nobody is connected")) };
  const hub = new Hub({ signer, clock, timers: clock, log: SILENT_LOG });
  const settings = {
    trustDomain: "mesh.test",
    rootNamespace: "istio-system",
    outboundPolicy: "allow_any" as const,
  };
  const mesh = new Mesh({ settings }, { store, hub, clock, log: SILENT_LOG });
  await mesh.open();
  /** A join passes no validation. */
  const join = async (host: string, labels: Labels) => {
    const times = { createdAtMs: 0, expiresAtMs: clock.wallMs() + 1_000 };
    const token = { secretSha256: host, host, serviceAccounts: [], createdBy: "admin", labels };
    await store.addToken({ ...token, ...times, addresses: [`10.0.0.${host[1]}`] });
    await mesh.join({ secretSha256: host, host, atMs: clock.wallMs(), observedAddress: undefined });
  };
  await join("h1", { team: "a" });
  await join("h2", { team: "b" });
  const documents = [
    ...TEAMS.map((team) =>
      resource("Delegation", team, "first", {
        ...(isBySelector ? selecting({ team }) : { hosts: HOSTS }),
        users: [`${team}-*`],
        ports: OWN_PORTS[team],
      }),
    ),
    resource("WorkloadGroup", "a", "group", { template: { serviceAccount: "group" } }),
  ];
  expect((await mesh.apply({ documents, user: "admin", isDryRun: false })).ok).toBe(true);
  return { mesh, store, hub, join };
}
type World = Awaited<ReturnType<typeof openMesh>>;

/** Resolves to true if the server has accepted the step. */
async function perform({ mesh, store, join }: World, one: Step): Promise<boolean> {
  if (one.is === "grant") {
    const toggle = (all: readonly string[]) => [
      ...new Set(all).symmetricDifference(new Set([one.account])),
    ];
    return (await mesh.changeHosts("admin", setServiceAccounts(one.host, toggle))).ok;
  }
  if (one.is === "label") {
    const labels = one.labels as Labels;
    if ((await store.host(one.host)) === undefined) await join(one.host, labels);
    else
      await mesh.changeHosts(
        "admin",
        configureHost(one.host, () => ({ labels })),
      );
    return true;
  }
  const stored = (await store.state()).resources
    .map(({ document }) => document)
    .filter(({ kind }) => kind === "Workload" || (kind !== "WorkloadGroup" && one.is === "delete"));
  const target = "at" in one ? stored[one.at % stored.length] : undefined;
  const author =
    one.by === "admin"
      ? { check: escalationCheck(new Set(TEAMS)), isForced: one.isForced }
      : { check: writerCheck([`write:${one.by}`]), isByWriter: true, writableNamespaces: [one.by] };
  const request = { ...author, user: one.by, isDryRun: false, documents: [] };
  if (one.is === "write") return (await mesh.apply({ ...request, documents: one.put })).ok;
  if (target === undefined) return false;
  if (one.is === "delete") return (await mesh.apply({ ...request, delete: [keyOf(target)] })).ok;
  return (await mesh.apply({ ...request, documents: [edited(target, one.host)] })).ok;
}

/** Adds the host, or else the labels that the ServiceEntry selects. */
function edited(stored: ResourceDocument, host: string | undefined): Document {
  const { metadata, spec, ...rest } = stored as Document;
  return host === undefined
    ? { ...rest, spec, metadata: { ...metadata, labels: ENTRY_LABELS } }
    : { ...rest, metadata, spec: { ...spec, hosts: [...new Set([...(spec.hosts ?? []), host])] } };
}

/** A uid, a port or the remaining processes, which a Workload takes on a host. */
interface Claim {
  readonly what: string;
  readonly workload: string;
  readonly namespace: string;
  /** The team whose Delegation contains the whole Workload, or `admin`. */
  readonly owner: string;
  /** An admin's uid can contradict the admin's own Delegation, and only the host could tell. */
  readonly isByUid: boolean;
}

const includes = (all: Labels, some: Labels) =>
  Object.entries(some).every(([k, v]) => all[k] === v);
const uidsOf = ({ users = [] }: Spec) =>
  Object.keys(UIDS)
    .filter((name) => users.some((one) => new RegExp(`^${one.replace("*", ".*")}$`).test(name)))
    .map((name) => `uid ${UIDS[name]}`);
const givenBy = (spec: Spec) => [
  ...uidsOf(spec),
  ...(spec.ports ?? []).map((one) => `port ${one}`),
];

function takenBy({ metadata, spec }: Document, stored: readonly Document[]): string[] {
  const { user, uid = UIDS[user ?? ""] } = spec.process ?? {};
  const entries = stored.filter(
    (one) => one.kind === "ServiceEntry" && one.metadata.namespace === metadata.namespace,
  );
  const ports = [
    ...(spec.services ?? []).flatMap(({ ports }) => ports.map(({ targetPort }) => targetPort)),
    ...(metadata.labels?.["entry"] ? entries : []).flatMap((one) =>
      (one.spec.ports as unknown as { number: number }[]).map(({ number }) => number),
    ),
  ];
  return [uid === undefined ? "others" : `uid ${uid}`, ...ports.map((one) => `port ${one}`)];
}

function ownerOf(workload: Document | undefined, stored: readonly Document[]): string {
  const contains = ({ kind, metadata, spec }: Document, { spec: own }: Document) =>
    kind === "Delegation" &&
    metadata.namespace === workload?.metadata.namespace &&
    own.process?.user !== undefined &&
    (own.hosts ?? []).every((host) => spec.hosts?.includes(host)) &&
    (!own.hostSelector ||
      (!!spec.hostSelector &&
        includes(own.hostSelector.matchLabels, spec.hostSelector.matchLabels))) &&
    takenBy(workload, stored).every((one) => givenBy(spec).includes(one));
  return workload && stored.some((one) => contains(one, workload))
    ? workload.metadata.namespace
    : "admin";
}

async function observe({ store, hub }: World) {
  const { resources, hosts } = await store.state();
  const stored = resources.map(({ document }) => document as Document);
  const claims: Claim[] = [];
  /** By `HOST WHAT`. */
  const delegatedTo = new Map<string, Set<string>>();
  for (const { name: host, labels = {} } of hosts) {
    for (const { kind, metadata, spec } of stored) {
      const isHere =
        spec.hosts?.includes(host) ||
        (spec.hostSelector && includes(labels, spec.hostSelector.matchLabels));
      for (const what of kind === "Delegation" && isHere ? givenBy(spec) : [])
        delegatedTo.getOrInsert(`${host} ${what}`, new Set()).add(metadata.namespace);
    }
    const sent = (hub.latest?.unitsFor(host) ?? [])
      .map(({ body }) => JSON.parse(body) as UnitBody)
      .flatMap((unit) => (unit.is === "resource" ? (unit.resource as Document) : []))
      .filter(({ kind, spec }) => kind === "Workload" && spec.hosts?.includes(host));
    claims.push(...sent.flatMap((one) => claimsOf(one, host, stored)));
  }
  const grants = hosts.flatMap(({ name, serviceAccounts }) =>
    serviceAccounts.map((one) => `${one} ${name}`),
  );
  return { claims, delegatedTo, grants };
}
type View = Awaited<ReturnType<typeof observe>>;

function claimsOf(sent: Document, host: string, stored: readonly Document[]): Claim[] {
  const { name, namespace } = sent.metadata;
  const written = stored.find(
    (one) =>
      one.kind === "Workload" && one.metadata.name === name && one.metadata.namespace === namespace,
  );
  const common = { workload: `${namespace}/${name}`, namespace, owner: ownerOf(written, stored) };
  return takenBy(sent, stored).map((what) => ({
    ...common,
    what: `${host} ${what}`,
    isByUid: what === `uid ${sent.spec.process?.uid}`,
  }));
}

/** What must hold after every step. */
const faultsOfState = ({ claims, delegatedTo }: View): string[] => [
  ...[...delegatedTo].flatMap(([what, teams]) => (teams.size > 1 ? `two teams have ${what}` : [])),
  ...claims.flatMap(({ what, owner, workload }) => {
    if (owner === "admin") return [];
    if (!delegatedTo.get(what)?.has(owner)) return `${workload} has ${what} without a Delegation`;
    const other = claims.find((one) => one.what === what && one.owner !== owner && !one.isByUid);
    return other ? `${workload} shares ${what} with ${other.workload}` : [];
  }),
];

/** A team changes only its own claims. Its edits of an admin's Workload take nothing from the other team. */
function faultsOfWrite(team: string, before: View, after: View): string[] {
  const onlyIn = (view: View, other: View) =>
    view.claims.filter(
      (a) => !other.claims.some((b) => a.what === b.what && a.workload === b.workload),
    );
  const isForeign = ({ what }: Claim) =>
    [...(after.delegatedTo.get(what) ?? [])].some((one) => one !== team);
  const isHeld = ({ what, owner }: Claim) =>
    owner === team && after.claims.some((one) => one.what === what && one.owner !== team);
  const isStored = (claim: Claim) => claim.namespace === team && !claim.what.endsWith("others");
  const grants = new Set(before.grants).symmetricDifference(new Set(after.grants));
  return [
    ...onlyIn(before, after)
      .filter((claim) => claim.owner !== team)
      .map(({ what, workload }) => `${workload} lost ${what}`),
    ...onlyIn(after, before)
      .filter((claim) => isForeign(claim) || isHeld(claim) || !isStored(claim))
      .map(({ what, workload }) => `${workload} took ${what}`),
    ...[...grants].filter((one) => !one.startsWith(`${team}/`)).map((one) => `${one} changed`),
  ];
}

/** A team creates and deletes only what its Delegation contains, and moves nothing out of it. */
function faultsOfStore(team: string, before: readonly Document[], after: readonly Document[]) {
  const nameOf = ({ kind, metadata }: Document) => `${kind} ${metadata.namespace}/${metadata.name}`;
  return [...new Set([...before, ...after].map(nameOf))].filter((name) => {
    const [old, now] = [before, after].map((all) => all.find((one) => nameOf(one) === name));
    const [was, is] = [ownerOf(old, before) === team, ownerOf(now, after) === team];
    return old && now ? was && !is : !was && !is;
  });
}

/** With it, every run of the test has an accepted write, a refused one and a deletion. */
const EXAMPLE: [boolean, Step[]] = [
  false,
  [
    ...["a-1", "b-1"].map((user): Step => {
      const spec = { hosts: ["h1"], serviceAccount: "w1", process: { user } };
      return { is: "write", by: "a", put: [resource("Workload", "a", "w1", spec)] };
    }),
    { is: "delete", by: "a", at: 2 },
  ],
];

test("no sequence of changes by two teams and an admin lets a team take another's process or port", async () => {
  const accepted = new Set<string>();
  const property = fc.asyncProperty(
    fc.boolean(),
    fc.array(step, { minLength: 10, maxLength: 25 }),
    async (isBySelector, steps) => {
      const world = await openMesh(isBySelector);
      let before = await observe(world);
      for (const one of steps) {
        const names = async () =>
          (await world.store.state()).resources.map(({ document }) => document as Document);
        const old = await names();
        const isAccepted = await perform(world, one);
        const after = await observe(world);
        const team = "by" in one && one.by !== "admin" ? one.by : undefined;
        expect([
          ...faultsOfState(after),
          ...(team
            ? [...faultsOfWrite(team, before, after), ...faultsOfStore(team, old, await names())]
            : []),
        ]).toEqual([]);
        if (team) accepted.add(`${one.is} ${isAccepted}`);
        before = after;
      }
      await world.store.close();
    },
  );
  await fc.assert(property, {
    numRuns: Number(process.env["DELEGATION_SEEDS"] ?? 100),
    examples: [EXAMPLE],
  });
  expect([...accepted]).toEqual(
    expect.arrayContaining(["write true", "write false", "delete true"]),
  );
}, 600_000);
