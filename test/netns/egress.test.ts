// Tests that no plaintext to a mesh endpoint leaves the host, whatever happens to conntrack and the
// routing rules, and that connections which are older than a declaration continue (ADR 97).
import { afterAll, beforeAll, describe, expect, test } from "bun:test";
import type { AddressPort } from "#agent/redirect/plan/input.ts";
import type { RedirectPlan } from "#agent/redirect/plan/plan.ts";
import { type Actor, AGENT_UID, canRun, eventually, HOST, Lab, PEER } from "./support/lab.ts";
import {
  APP_PORT,
  BACKENDS,
  type Backend,
  planned,
  REVIEWS_UID,
  VIP4,
} from "./support/redirect-plan.ts";

const can = canRun("egress");
/** The agent's user applies the rules here, and only root can use legacy iptables. */
const backends = can ? BACKENDS.filter(({ variant }) => variant !== "legacy") : [];
const [PORT, LATER_PORT, COUNTING_PORT] = [7_000, 7_001, 7_002];
const ADDRESSES = [PEER.ip, PEER.ip6];
/** Only messages of this length are counted on the wire. */
const SECRET = "s".repeat(700);
const PATIENT_MS = 10_000;

const endpointsAt = (...ports: readonly number[]): AddressPort[] => [
  ...ADDRESSES.flatMap((address) => ports.map((port) => [address, port] as const)),
  [PEER.ip, PORT, "udp"],
];

/** A host with a client, a container and an agent, and a peer that counts leaked secrets. */
class Scene {
  lab!: Lab;
  agent!: Actor;
  client!: Actor;
  container!: Actor;
  peer!: Actor;
  #names = 0;

  async up(): Promise<void> {
    const lab = await Lab.up();
    this.lab = lab;
    await lab.connectContainer();
    await this.run("ip link add bridge0 type bridge forward_delay 0");
    await lab.bridgeContainer();
    [this.agent, this.client, this.container, this.peer] = await Promise.all([
      lab.actor("host", AGENT_UID),
      lab.actor("host", REVIEWS_UID),
      lab.actor("container", 0),
      lab.actor("peer", 0),
    ]);
    for (const port of [PORT, LATER_PORT])
      await this.peer.send({ act: "listenPlain", address: "::", port });
    await this.client.send({ act: "listenPlain", address: "::", port: APP_PORT });
    for (const [address, port] of [
      ["127.0.0.1", 14_481],
      ["::1", 14_481],
      ["::", 15_007],
    ])
      await this.agent.send({ act: "listenRedirected", address, port, echoes: true });
    const count = `type filter hook prerouting priority -400; meta length ${SECRET.length}-${SECRET.length + 100} counter;`;
    await this.run(
      `ip netns exec ${lab.peer} nft 'table inet wire { chain secrets { ${count} }; }'`,
    );
  }

  async run(script: string): Promise<string> {
    const { code, stdout, stderr } = await this.lab.runner.run(["sh", "-ec", script]);
    if (code !== 0) throw new Error(`${script}: ${stderr}`);
    return stdout;
  }

  async apply(plan: RedirectPlan, before?: RedirectPlan): Promise<void> {
    const command = { act: "applyPlan", plan, before, guard: this.lab.guard };
    expect(await this.agent.send<unknown>(command)).toMatchObject({ ok: true });
  }

  /** Opens a connection, and returns a function that sends a message and waits for the outcome. */
  async connect(actor: Actor, address: string, port: number, from?: number) {
    const name = `${this.#names++}`;
    expect(await actor.send<string>({ act: "hold", name, address, port, from })).toBe("connected");
    return (text: string, withinMs = PATIENT_MS): Promise<string> =>
      actor.send({ act: "exchange", name, text, withinMs });
  }

  async connectRedirected(actor: Actor, address: string, from?: number) {
    const say = await this.connect(actor, address, PORT, from);
    expect(await say("hello")).toStartWith("hello at ");
    return say;
  }

  async flushConntrack(): Promise<void> {
    expect(await this.agent.send<string>({ act: "flushConntrack" })).toBe("flushed");
  }

  async killGuardOwner(): Promise<void> {
    for (const pid of await this.lab.guardPids()) process.kill(pid, "SIGKILL");
    await this.lab.untilGuardExited();
  }

  async expectNoLeak(): Promise<void> {
    const counted = await this.run(`ip netns exec ${this.lab.peer} nft list table inet wire`);
    expect(counted).toContain("counter packets 0 ");
  }

  /** Opens connections, then excludes their port from conntrack. */
  async expectResetByNotrack(): Promise<void> {
    const open = [await this.connectRedirected(this.container, PEER.ip)];
    for (const address of ADDRESSES) open.push(await this.connectRedirected(this.client, address));
    const chains = ["output", "prerouting"].map(
      (hook) =>
        `chain raw_${hook} { type filter hook ${hook} priority -300; tcp dport ${PORT} notrack; };`,
    );
    await this.run(`nft 'table inet untracked { ${chains.join(" ")} }'`);
    const outcomes: string[] = [];
    for (const say of open) outcomes.push(await say(SECRET));
    await this.run("nft delete table inet untracked");
    await this.expectNoLeak();
    expect(outcomes).toEqual(["reset", "reset", "reset"]);
  }
}

for (const backend of backends) describe(`egress with ${backend.name}`, () => suite(backend));

function suite(backend: Backend): void {
  const scene = new Scene();
  const planFor = (...ports: readonly number[]): RedirectPlan =>
    planned(backend, {
      containerBridges: ["bridge0"],
      endpoints: endpointsAt(COUNTING_PORT, ...ports),
    });
  const plan = planFor(PORT, LATER_PORT);
  const older: ((text: string) => Promise<string>)[] = [];
  const expectOlderDirect = async (): Promise<void> => {
    for (const say of older) expect(await say("direct")).toBe("direct");
  };
  const remind = () => scene.agent.send({ act: "remind", plan, own: [HOST.ip], knows: true });

  beforeAll(() => scene.up());
  afterAll(() => scene.lab.down());

  test("connections that are older than a declaration continue, also after a conntrack flush", async () => {
    // Conntrack is not active yet, so these have no entries.
    for (const address of ADDRESSES) older.push(await scene.connect(scene.client, address, PORT));
    older.push(await scene.connect(scene.client, "127.0.0.1", APP_PORT));
    await scene.apply(planFor(PORT));
    for (const address of ADDRESSES)
      older.push(await scene.connect(scene.client, address, LATER_PORT));
    older.push(await scene.connect(scene.container, PEER.ip, LATER_PORT));
    await scene.apply(plan, planFor(PORT));
    await expectOlderDirect();
    await scene.flushConntrack();
    expect(await remind()).toEqual({ ok: true, value: { redirected: 0, cut: 0 } });
    await expectOlderDirect();
  });

  test("NOTRACK resets open connections, and no plaintext leaves", async () => {
    await scene.expectResetByNotrack();
    await expectOlderDirect();
  });

  test("the copy does the same, and passes the list to a new guard process", async () => {
    await scene.killGuardOwner();
    await scene.expectResetByNotrack();
    await scene.flushConntrack();
    await scene.apply(plan);
    await expectOlderDirect();
  });

  test("a connection that reuses the ports of a listed one is not listed", async () => {
    const from = 20_000;
    await scene.apply(planFor(LATER_PORT), plan);
    const first = await scene.connect(scene.client, PEER.ip, PORT, from);
    await scene.apply(plan, planFor(LATER_PORT));
    expect(await first("direct")).toBe("direct");
    await scene.run(`ss -K sport = :${from}`);
    await scene.flushConntrack();
    const second = await scene.connectRedirected(scene.client, PEER.ip, from);
    await scene.flushConntrack();
    expect(await second(SECRET, 100)).toBe("silence");
    await scene.expectNoLeak();
    await remind();
  });

  test("the last bytes of a socket that the agent has closed reach an endpoint", async () => {
    await scene.peer.send({ act: "listenCounting", port: COUNTING_PORT });
    process.kill(scene.peer.pid as number, "SIGSTOP");
    const sent = await scene.agent.send<number>({
      act: "sendAndClose",
      address: PEER.ip,
      port: COUNTING_PORT,
    });
    process.kill(scene.peer.pid as number, "SIGCONT");
    const received = async () => (await scene.peer.send<{ bytes?: number }>({ act: "seen" })).bytes;
    expect(await eventually(async () => (await received()) === sent, PATIENT_MS)).toBe(true);
    await scene.run(
      `ip netns exec ${scene.lab.peer} nft 'flush chain inet wire secrets; add rule inet wire secrets meta length ${SECRET.length}-${SECRET.length + 100} counter'`,
    );
  });

  test("without the routing rules, neither a datagram nor an app's reply leaves", async () => {
    const deleteRules = "while ip rule del table 18765; do :; done";
    const count = `nft 'table inet wire { chain replies { type filter hook prerouting priority 0; tcp sport ${APP_PORT} counter; }; }'`;
    await scene.run(`ip netns exec ${scene.lab.peer} ${count}`);
    const call = { address: HOST.ip, port: APP_PORT, from: PEER.ip, between: deleteRules };
    const called = scene.agent.send({ act: "callAppByTcp", ...call });
    await eventually(async () => !(await scene.run("ip rule")).includes("18765"), PATIENT_MS);
    await scene.client.send({ act: "shout", address: PEER.ip, port: PORT, text: SECRET });
    await called;
    const counted = await scene.run(`ip netns exec ${scene.lab.peer} nft list table inet wire`);
    expect(counted.match(/packets \d+/g)).toEqual(["packets 0", "packets 0"]);
    await scene.apply(plan);
  });

  test("with the redirect flushed, a container's new connections are refused", async () => {
    await scene.run("nft flush ruleset");
    const dial = { act: "dial", address: PEER.ip, port: PORT };
    expect(await scene.container.send<unknown>(dial)).toEqual({ ECONNREFUSED: 1 });
    if (backend.backend === "nft") {
      await scene.container.send({ act: "shout", address: PEER.ip, port: PORT, text: SECRET });
      await scene.expectNoLeak();
    }
    await scene.apply(plan);
  });

  test("a container that a firewall blocks from the agent sends no plaintext", async () => {
    const drop = 'type filter hook input priority 0; iifname "bridge0" drop;';
    await scene.run(`nft 'table ip firewall { chain input { ${drop} }; }'`);
    for (let i = 0; i < 2; i++) {
      const dial = { act: "dial", address: PEER.ip, port: PORT };
      expect(await scene.container.send<unknown>(dial)).toEqual({ timeout: 1 });
      await scene.container.send({ act: "shout", address: PEER.ip, port: PORT, text: SECRET });
    }
    await scene.expectNoLeak();
    await scene.run("nft delete table ip firewall");
  });

  test("if the agent dies after a conntrack flush, its connections are reset and no plaintext leaves", async () => {
    const ofContainer = await scene.connectRedirected(scene.container, PEER.ip);
    const local = [];
    for (const address of [...ADDRESSES, VIP4])
      local.push(await scene.connectRedirected(scene.client, address));
    await scene.flushConntrack();
    scene.agent.kill();
    await scene.agent.ended;
    expect(await ofContainer(SECRET)).toBe("reset");
    for (const say of local) expect(await say(SECRET, 100)).toBe("silence");
    // Without an agent, the guard resets them after its grace period of 10 s.
    if (backend.backend !== "nft") {
      scene.agent = await scene.lab.actor("host", AGENT_UID);
      await remind();
    }
    for (const say of local) expect(await say("", 60_000)).toBe("reset");
    await scene.expectNoLeak();
  });
}
