// Tests restoring flushed conntrack entries when several connections share a source port.
import { expect } from "bun:test";
import { applyRedirect } from "#agent/redirect/backends/apply.ts";
import { skipFileIf } from "#test/support/base/skip-file.ts";
import { eventually } from "#test/support/hosts/hosts.ts";
import { type Actor, AGENT_UID, canRun, HOST, Lab, PEER } from "./support/lab.ts";
import {
  BACKENDS_TRIED,
  planned,
  RATINGS_UID,
  REVIEWS_UID,
  UNMANAGED_UID,
} from "./support/redirect-plan.ts";

const PORT = 40_000;
const UNDECLARED_PORT = 7_999;

const { afterAll, beforeAll, test } = skipFileIf(!canRun("forgotten connections"));

for (const backend of BACKENDS_TRIED) {
  const plan = planned(backend, {
    endpoints: [7_001, 7_002, 7_003, 7_004, 7_005].map((port) => [PEER.ip, port]),
  });
  let lab: Lab;
  let agent: Actor;
  let callers: Record<string, Actor>;
  const exchange = (user: string, name: string, text: string): Promise<string> =>
    (callers[user] as Actor).send<string>({ act: "exchange", name, text });
  const call = (user: string, port: number, from: number | undefined = PORT): Promise<string> =>
    (callers[user] as Actor).send<string>({
      act: "hold",
      name: `${port}`,
      address: PEER.ip,
      port,
      ...(from === undefined ? {} : { from }),
    });
  /** A delayed ACK after the flush would reach the firewall before the agent's search. */
  const flushConntrack = async (): Promise<void> => {
    await eventually("empty send queues", async () => {
      const { stdout } = await lab.runner.run(["ss", "-tnH"]);
      return !/^ESTAB +\d+ +[1-9]/m.test(stdout);
    });
    expect(await agent.send<string>({ act: "flushConntrack" })).toBe("flushed");
  };

  beforeAll(async () => {
    lab = await Lab.up();
    const [reviews, ratings, stranger, peer] = await Promise.all([
      lab.actor("host", REVIEWS_UID),
      lab.actor("host", RATINGS_UID),
      lab.actor("host", UNMANAGED_UID),
      lab.actor("peer", 0),
    ]);
    callers = { reviews, ratings, stranger };
    agent = await lab.actor("host", AGENT_UID);
    for (const port of [15_001, 14_481, 14_482])
      await agent.send({ act: "listenRedirected", address: "127.0.0.1", port, echoes: true });
    await peer.send({ act: "listenPlain", address: PEER.ip, port: UNDECLARED_PORT });
    expect((await applyRedirect(plan, lab.runner)).ok).toBe(true);
  });
  afterAll(() => lab?.down());

  test(`connections that share a source port keep their listeners after a conntrack flush, with ${backend.name}`, async () => {
    const all = [
      ["reviews", 7_001, "a at 14481 for 7001"],
      ["reviews", 7_002, "a at 14481 for 7002"],
      ["reviews", 7_003, "a at 14481 for 7003"],
      ["ratings", 7_004, "a at 14482 for 7004"],
      ["stranger", UNDECLARED_PORT, "a"],
    ] as const;
    for (const [user, port] of all) expect(await call(user, port)).toBe("connected");
    const replies = () => Promise.all(all.map(([user, port]) => exchange(user, `${port}`, "a")));
    const wanted = all.map(([, , reply]) => reply);
    expect(await replies()).toEqual(wanted);

    await flushConntrack();
    const known = { plan, own: [HOST.ip], knows: true };
    const result = await agent.send<unknown>({ act: "remind", ...known });
    expect(result).toEqual({ ok: true, value: { redirected: 4, cut: 0 } });
    expect(await replies()).toEqual(wanted);

    // Here the connections cannot be distinguished, so only those that conntrack still tracks
    // continue.
    const unknown = { ...known, knows: false };
    expect(await agent.send<unknown>({ act: "remind", ...unknown })).toEqual({
      ok: true,
      value: { redirected: 0, cut: 0 },
    });
    expect(await replies()).toEqual(wanted);
    await flushConntrack();
    expect(await agent.send<unknown>({ act: "remind", ...unknown })).toEqual({
      ok: true,
      value: { redirected: 0, cut: 4 },
    });
    expect(await exchange("stranger", `${UNDECLARED_PORT}`, "a")).toBe("a");
    for (const [user, port] of all.slice(0, 4)) expect(await call(user, port)).toBe("connected");
    expect(await replies()).toEqual(wanted);
  });

  test(`a restored entry accepts a window larger than 64 KB, with ${backend.name}`, async () => {
    const port = 7_005;
    expect(await call("reviews", port, PORT + 1)).toBe("connected");
    await flushConntrack();
    await agent.send({ act: "remind", plan, own: [HOST.ip], knows: true });
    const table = `table inet probe { chain out { type filter hook output priority -199; tcp dport ${port} ct state invalid counter; }; }`;
    expect((await lab.runner.run(["nft", table])).stderr).toBe("");
    const upload = { act: "upload", name: `${port}` };
    expect(await callers["reviews"]?.send<string>(upload)).toBe("sent");
    expect((await lab.runner.run(["nft", "list table inet probe"])).stdout).toContain("packets 0 ");
  });
}
