// Connections that conntrack forgot, where several have the same port.
import { afterAll, beforeAll, expect, test } from "bun:test";
import { applyRedirect } from "../../agent/redirect/backends/apply.ts";
import { type Actor, AGENT_UID, canRun, HOST, Lab, PEER } from "./support/lab.ts";
import {
  BACKENDS_TRIED,
  planned,
  RATINGS_UID,
  REVIEWS_UID,
  STRANGER_UID,
} from "./support/redirect-plan.ts";

const PORT = 40_000;
const OUTSIDE = 7_999;

for (const backend of canRun("forgotten connections") ? BACKENDS_TRIED : []) {
  const plan = planned(backend, {
    endpoints: [7_001, 7_002, 7_003, 7_004].map((port) => [PEER.ip, port]),
  });
  let lab: Lab;
  let agent: Actor;
  let callers: Record<string, Actor>;
  const say = (who: string, name: string, text: string): Promise<string> =>
    (callers[who] as Actor).ask<string>({ act: "exchange", name, text });
  const call = (who: string, port: number, from: number | undefined = PORT): Promise<string> =>
    (callers[who] as Actor).ask<string>({
      ...{ act: "hold", name: `${port}`, address: PEER.ip, port },
      ...(from === undefined ? {} : { from }),
    });

  beforeAll(async () => {
    lab = await Lab.up();
    const [reviews, ratings, stranger, peer] = await Promise.all([
      lab.actor("host", REVIEWS_UID),
      lab.actor("host", RATINGS_UID),
      lab.actor("host", STRANGER_UID),
      lab.actor("peer", 0),
    ]);
    callers = { reviews, ratings, stranger };
    agent = await lab.actor("host", AGENT_UID);
    for (const port of [15_001, 15_101, 15_102])
      await agent.ask({ act: "listenRedirected", address: "127.0.0.1", port, echoes: true });
    await peer.ask({ act: "listenPlain", address: PEER.ip, port: OUTSIDE });
    expect((await applyRedirect(plan, lab.runner)).ok).toBe(true);
  });
  afterAll(() => lab?.down());

  test(`connections from one port go on where each was, with ${backend.name}`, async () => {
    const all = [
      ["reviews", 7_001, "a at 15101 for 7001"],
      ["reviews", 7_002, "a at 15101 for 7002"],
      ["reviews", 7_003, "a at 15101 for 7003"],
      ["ratings", 7_004, "a at 15102 for 7004"],
      ["stranger", OUTSIDE, "a"],
    ] as const;
    for (const [who, port] of all) expect(await call(who, port)).toBe("connected");
    const answers = () => Promise.all(all.map(([who, port]) => say(who, `${port}`, "a")));
    const wanted = all.map(([, , answer]) => answer);
    expect(await answers()).toEqual(wanted);

    expect(await agent.ask<string>({ act: "flushConntrack" })).toBe("flushed");
    const known = { plan, own: [HOST.ip], knows: true };
    const told = await agent.ask<unknown>({ act: "remind", ...known });
    expect(told).toEqual({ ok: true, value: { told: 4, cut: 0 } });
    expect(await answers()).toEqual(wanted);

    // Nothing tells them apart: what conntrack still knows goes on.
    const unknown = { ...known, knows: false };
    expect(await agent.ask<unknown>({ act: "remind", ...unknown })).toEqual({
      ok: true,
      value: { told: 0, cut: 0 },
    });
    expect(await answers()).toEqual(wanted);
    expect(await agent.ask<string>({ act: "flushConntrack" })).toBe("flushed");
    expect(await agent.ask<unknown>({ act: "remind", ...unknown })).toEqual({
      ok: true,
      value: { told: 0, cut: 4 },
    });
    expect(await say("stranger", `${OUTSIDE}`, "a")).toBe("a");
    for (const [who, port] of all.slice(0, 4)) expect(await call(who, port)).toBe("connected");
    expect(await answers()).toEqual(wanted);
  });
}
