// A user on a laptop writes to a service through `meshctl port-forward`, until the access ends. The
// invariants come from docs/tasks/port-forward.md.
import { typeOf } from "#agent/api/kinds.ts";
import { recoveredMs } from "./excuses.ts";
import type { Machine } from "./kernel/machine.ts";
import { current, type Process } from "./kernel/process.ts";
import { UIDS } from "./mesh.ts";
import { net } from "./runtime/net.ts";
import { ignore } from "./traffic/channel.ts";
import type { World } from "./world.ts";

const PORT = 7_432;
const WRITE_EVERY_MS = 250;
/** How long the access lasts at least. */
const ACCESS_MS = 12_000;
/** The promised time in which open connections end. */
const END_MS = 5_000;

export const ENDINGS = ["expiry", "revocation", "deletion"] as const;
export type Ending = (typeof ENDINGS)[number];

interface SessionDeps {
  readonly world: World;
  /** Repeats a command until it succeeds. */
  insist(line: string, machine?: Machine, done?: RegExp): Promise<string>;
  /** Runs while the user has access. */
  meanwhile(): Promise<unknown>;
}

const document = (kind: Parameters<typeof typeOf>[0], spec: object, metadata = {}) => ({
  ...typeOf(kind),
  metadata: { name: "console", labels: { app: "console" }, ...metadata },
  spec,
});

const policy = (principals: readonly string[], metadata = {}) =>
  document(
    "AuthorizationPolicy",
    {
      selector: { matchLabels: { app: "console" } },
      rules: [{ from: [{ source: { principals } }] }],
    },
    metadata,
  );

const RESOURCES = [
  document("Workload", {
    serviceAccount: "web",
    process: { user: "console" },
    hostSelector: { matchLabels: { web: "v1" } },
    services: [{ name: "console", ports: [{ port: PORT, protocol: "TCP" }] }],
  }),
  document("Gateway", {
    selector: { app: "edge" },
    servers: [
      {
        port: { number: 15_443, name: "tls", protocol: "TLS" },
        tls: { mode: "AUTO_PASSTHROUGH" },
        hosts: ["console.default.mesh"],
      },
    ],
  }),
  policy(["*"]),
];

export class UserSession {
  readonly #deps: SessionDeps;
  readonly #world: World;
  readonly #startMs: number;
  readonly #user: string;
  readonly #laptop: Machine;
  /** By the wall clock. */
  #expiresMs = Number.POSITIVE_INFINITY;
  /** When a command has ended the access. */
  #endedMs = Number.POSITIVE_INFINITY;
  #echoes = 0;
  /** When the first connection that had worked closed. */
  #closedMs = Number.POSITIVE_INFINITY;

  constructor(deps: SessionDeps) {
    this.#deps = deps;
    this.#world = deps.world;
    this.#startMs = deps.world.nowMs;
    this.#user = `user-${Math.floor(this.#startMs)}`;
    this.#laptop = deps.world.mesh.addTemporaryHost();
  }

  async run(ending: Ending): Promise<void> {
    const [world, { insist }] = [this.#world, this.#deps];
    const { mesh } = world;
    const apps = world.endpoints.flatMap((host) => (host.isOn ? this.#startApp(host) : []));
    const resources = world.write("console", RESOURCES);
    await insist(`apply -f ${resources} --now --yes`);
    const grant = await this.#logIn().then(() => this.#grant(ending));
    void this.#portForward();
    this.#spawn(this.#laptop, "alice", () => this.#runClient());
    await Promise.all([
      world.sleep(ACCESS_MS / 2).then(this.#deps.meanwhile),
      world.sleep(ACCESS_MS),
    ]);
    const isCut = this.#closedMs <= world.nowMs && mesh.outside.wallMs < this.#expiresMs;
    if (this.#isHealthy && (this.#echoes === 0 || isCut))
      world.fail("availability", `${this.#user} got ${this.#echoes} replies, and then none`);
    const deletion = `delete -f ${grant} --ignore-not-found --now --yes`;
    if (ending === "deletion") await insist(deletion);
    if (ending === "revocation")
      await insist(`auth operator revoke ${this.#user}`, undefined, /no operator/);
    if (ending !== "expiry") this.#endedMs = world.nowMs;
    await world.sleep(ACCESS_MS + END_MS);
    for (const one of [...this.#laptop.processes.values(), ...apps]) one.exit("SIGKILL");
    await insist(deletion);
    await insist(`delete -f ${resources} --ignore-not-found --now --yes`);
  }

  get #isHealthy(): boolean {
    const { model } = this.#world;
    return model.isHealthySince(this.#startMs) && model.removed.size === 0;
  }

  /** The user is an admin, and a policy admits `*`. Neither gives access. */
  async #logIn(): Promise<void> {
    const [{ mesh }, { insist }] = [this.#world, this.#deps];
    const created = await insist(
      `auth operator create ${this.#user} --role admin -o json`,
      undefined,
      /exists/,
    );
    if (created === "") return; // the response with the token was lost
    const token: string = JSON.parse(created).token;
    this.#laptop.disk.install("/root/token", token);
    await insist(mesh.loginCommand(mesh.servers[0], token, "mesh"), this.#laptop);
    await this.#world.sleep(END_MS);
    const { status, err } = await this.#portForward(30_000);
    if (status === "SIGKILL" || (this.#isHealthy && !err.includes("may not connect")))
      this.#world.fail("authorization", `${this.#user} was not denied without a grant: ${err}`);
  }

  /** Returns the policy's file. */
  async #grant(ending: Ending): Promise<string> {
    const world = this.#world;
    const expires = new Date(world.mesh.outside.wallMs + END_MS + ACCESS_MS + 2_000);
    const annotations =
      ending === "expiry" ? { "ironmesh.dev/expires": expires.toISOString() } : {};
    const file = world.write("grant", [
      policy([`user:${this.#user}`], { name: "grant", annotations }),
    ]);
    if (ending === "expiry") this.#expiresMs = expires.getTime();
    await this.#deps.insist(`apply -f ${file} --now --yes`);
    await world.sleep(END_MS);
    return file;
  }

  /** Kills the command if it listens after `limitMs`. */
  async #portForward(limitMs?: number) {
    const { mesh } = this.#world;
    const check = (): void => {
      if (!this.#laptop.sockets.get(PORT)?.size) return;
      for (const one of this.#laptop.processes.values()) one.exit("SIGKILL");
    };
    const limit = limitMs === undefined ? undefined : mesh.scheduler.after(limitMs, check);
    const result = await mesh.meshctl(`port-forward console ${PORT}`, this.#laptop);
    limit?.cancel();
    return result;
  }

  #spawn(machine: Machine, user: keyof typeof UIDS, main: () => unknown): Process {
    return machine.spawn({ argv: [user], uid: UIDS[user], output() {} }, main);
  }

  #startApp(host: Machine): Process {
    const serve = (socket: InstanceType<typeof net.Socket>): void =>
      void socket
        .on("error", ignore)
        .on("data", () => this.#onBytes(host))
        .pipe(socket);
    return this.#spawn(host, "console", () => net.createServer({}, serve).listen(PORT));
  }

  #onBytes(host: Machine): void {
    const { model, nowMs } = this.#world;
    // A paused agent relays what has waited before its timers run.
    const isDisturbed = model.disruptions.some(
      (one) =>
        one.machines.includes(host) &&
        ["delays", "breaks"].includes(one.effect) &&
        nowMs <= recoveredMs(one),
    );
    if (!isDisturbed && host.wallMs > this.#expiresMs + END_MS)
      this.#world.fail("authorization", `${this.#user} reached ${host.name} after the expiry`);
    if (this.#isHealthy && nowMs > this.#endedMs + END_MS)
      this.#world.fail("revocation", `${this.#user} reached ${host.name} after the access ended`);
  }

  /** Keeps one connection, and opens the next when it closes. */
  async #runClient(): Promise<void> {
    const [world, thread] = [this.#world, current()];
    for (;;) {
      await thread.sleep(1_000);
      let [unanswered, hasWorked] = ["", false];
      const socket = net.connect({ host: "127.0.0.1", port: PORT }).on("error", ignore);
      socket.on("data", (bytes: Buffer) => {
        if (!unanswered.startsWith(`${bytes}`))
          world.fail("integrity", `${this.#user} got ${bytes}`);
        unanswered = unanswered.slice(bytes.length);
        hasWorked = true;
        this.#echoes++;
      });
      for (let i = 0; !socket.destroyed; await thread.sleep(WRITE_EVERY_MS)) {
        unanswered += `${++i},`;
        socket.write(`${i},`);
      }
      if (hasWorked) this.#closedMs = Math.min(this.#closedMs, world.nowMs);
    }
  }
}
