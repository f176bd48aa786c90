// What the servers do with a change: store it, predict it, stage it, and roll it back
// (docs/tasks/safe-changes.md, docs/reference/change-checks.md).
import { expect } from "bun:test";
import { AUTHORIZER_PORT } from "#test/simulation/world/calls.ts";
import type { CommandResult } from "#test/simulation/world/mesh.ts";
import {
  app,
  appWorkload,
  resource,
  routes,
  to,
  web,
} from "#test/simulation/world/variants/documents.ts";
import {
  count,
  expectSpread,
  expectStatus,
  expectSuccesses,
  SPREAD_CALLS,
  versions,
} from "./expectations.ts";
import { type Operations, untilHealed } from "./operation.ts";
import type { Request, Result, Site } from "./site.ts";

const route = (fields: object) =>
  resource("VirtualService", "web", routes({ route: [to()], ...fields }));
const tagged = (value: string) => route({ headers: { request: { set: { "x-tag": value } } } });
const tagOf = async (site: Site) => (await site.request()).seen?.headers["x-tag"];
/** The app takes 50 ms, and fails with the tag `bad`. */
const CALL: Request = {
  app: ({ headers }) => ({ afterMs: 50, status: headers["x-tag"] === "bad" ? 500 : 200 }),
};

/** Applies the document with all checks, under steady traffic. */
function applyChecked(
  site: Site,
  document: object,
  options = "",
): Promise<[CommandResult, Result[]]> {
  const line = `apply -f ${site.write([document])} ${options}`.trim();
  return site.during(
    site.sleep(6_000).then(() => site.mesh.meshctl(line)),
    100,
    CALL,
  );
}

/** The names of the site's resources of a kind, as that server has them. */
async function listStored(site: Site, kind: string, server = 0): Promise<string[]> {
  const out = await site.mesh.require(
    `get ${kind} -n ${site.namespace} -o json --context server${server}`,
  );
  return [...out.matchAll(/"metadata": *\{[^}]*?"name": *"([\w-]+)"/g)]
    .map(([, name]) => `${name}`)
    .sort();
}

export const CHANGE_TRIALS: Operations = {
  async "change/harmless"(site) {
    const [{ status, err }, results] = await applyChecked(site, route({ timeout: "3s" }));
    expect([status, err]).toEqual([0, expect.stringContaining("promoted")]);
    expectSuccesses(results);
    expect(await listStored(site, "VirtualService", 1)).toEqual(["web"]);
    expect((await site.request({ app: { afterMs: 5_000 } })).status).toBe(504);
  },

  async "change/harmful"(site) {
    for (const document of [tagged("bad"), route({ timeout: "10ms" })]) {
      const [{ status, err }, results] = await applyChecked(
        site,
        document,
        "--confirm unpredicted,unverified",
      );
      expect(status, err).toBe(3);
      expect(count(results, 200)).toBeLessThan(results.length);
      await site.sleep(1_000);
      expectSuccesses(await site.repeat(4, CALL));
      expect(await listStored(site, "VirtualService", 2)).toEqual([]);
    }
  },

  /** A probe that fails on a host is refused before any call meets it. */
  async "change/failing-probe"(site) {
    const probe = { httpGet: { port: site.appPort(AUTHORIZER_PORT), path: "/broken" } };
    const workload = appWorkload("v1", { ...app(site, "v1"), probe });
    const [{ status, err }, results] = await applyChecked(site, workload);
    expect([status, err]).toEqual([3, expect.stringContaining("probe")]);
    expectSuccesses(results);
    expect(versions(results.slice(-SPREAD_CALLS))).toEqual(["v1", "v2"]);
  },

  /** A change that denies recorded calls reaches no host, and neither does a dry run. */
  async "change/predicted"(site, world) {
    const denyAll = resource("AuthorizationPolicy", "web", web);
    const [{ status, err }, results] = await applyChecked(site, denyAll);
    expect([status, err]).toEqual([1, expect.stringContaining("broken-calls")]);
    expectSuccesses(results);
    await site.mesh.require(`apply -f ${site.write([tagged("dry")])} --dry-run`);
    const invalid = world.write(
      "invalid",
      [tagged("half"), resource("BodyLimit", "web", { unknown: 1 })].map((one) => site.own(one)),
    );
    expect((await site.mesh.meshctl(`apply -f ${invalid} --now --yes`)).status).toBe(1);
    expect([await tagOf(site), await listStored(site, "VirtualService")]).toEqual([undefined, []]);
    // `explain` agrees with the agents, and a weaker policy needs a confirmation.
    await site.apply(denyAll);
    await expectStatus(site, 403, {});
    const { namespace } = site;
    const { out } = await site.mesh.meshctl(
      `explain --from ${namespace}/alice --to ${namespace}/web --port 8080`,
    );
    expect(out).toStartWith("DENIED");
    const weaker = await site.mesh.meshctl(`delete -f ${site.write([denyAll])} --now`);
    expect([weaker.status, weaker.err]).toEqual([1, expect.stringContaining("weaker-security")]);
  },

  /** Writers at three servers lose nothing, also if all servers and Consul then lose power. */
  async "change/concurrent"(site, world) {
    const { mesh } = site;
    const names = ["a", "b", "c", "d", "e", "f"];
    const file = (name: string) => site.write([resource("BodyLimit", name, { maxSize: "1Mi" })]);
    const run = (verb: string, list: string[]) =>
      Promise.all(
        list.map((name, i) =>
          mesh.require(`${verb} -f ${file(name)} --now --yes --context server${i % 3}`),
        ),
      );
    await run("apply", names);
    await run("delete", names.slice(0, 2));
    await site.sleep(1_000);
    for (const server of [0, 1, 2])
      expect(await listStored(site, "BodyLimit", server)).toEqual(names.slice(2));
    const machines = [mesh.consul, ...mesh.servers];
    for (const machine of machines) world.powerOff(machine);
    for (const machine of machines) machine.powerOn();
    await site.sleep(5_000);
    await untilHealed(site);
    expect(await listStored(site, "BodyLimit")).toEqual(names.slice(2));
    await site.apply(route({ route: [to("v2")] }));
    await expectSpread(site, ["v2"]);
  },

  /** An undo restores the earlier version, unless the resource has changed again. */
  async "change/undo"(site) {
    const { mesh } = site;
    const stored = [];
    for (const tag of ["1", "2", "3"]) {
      const out = await mesh.require(
        `apply -f ${site.write([tagged(tag)])} --now --yes --wait -o json`,
      );
      stored.push(JSON.parse(out).version);
      expect(await tagOf(site)).toBe(tag);
    }
    const undo = (version: number) => mesh.meshctl(`resource undo ${version} --now --yes --wait`);
    expect([(await undo(stored[1])).status, await tagOf(site)]).toEqual([1, "3"]);
    expect([(await undo(stored[2])).status, await tagOf(site)]).toEqual([0, "2"]);
    // A set's prune deletes only its own members.
    const limit = (name: string) => resource("BodyLimit", name, { maxSize: "1Mi" });
    for (const names of [["a", "b"], ["a"]])
      await mesh.require(
        `apply -f ${site.write(names.map(limit))} --applyset ${site.namespace} --prune --now --yes`,
      );
    expect([await listStored(site, "BodyLimit"), await tagOf(site)]).toEqual([["a"], "2"]);
  },
};
