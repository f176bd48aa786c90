// Tests `meshctl check` on hosts made of network namespaces, with real faults injected.
import { afterAll, beforeAll, describe, expect, test } from "bun:test";
import { chmodSync, mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join, resolve } from "node:path";
import { applyRedirect, removeRedirect } from "#agent/redirect/backends/apply.ts";
import type { Finding } from "#cli/host/finding.ts";
import { isSkipped, NEEDS_EXECUTABLE } from "#test/support/base/skip.ts";
import { canRun, HOST, Lab } from "./support/lab.ts";
import { BACKENDS, planned, UNMANAGED_UID } from "./support/redirect-plan.ts";

interface CheckResult {
  readonly code: number;
  readonly problems: readonly Finding[];
  readonly all: readonly Finding[];
}

const can = canRun("meshctl check") && !isSkipped("meshctl check", NEEDS_EXECUTABLE);

describe.skipIf(!can)("meshctl check", () => {
  let lab: Lab;
  const scratch = mkdtempSync(join(tmpdir(), "im-check-"));
  chmodSync(scratch, 0o755);
  beforeAll(async () => {
    lab = await Lab.up();
  });
  afterAll(async () => {
    await lab.down();
    rmSync(scratch, { recursive: true });
  });

  const meshctl = [resolve("dist/meshctl"), "check", "-o", "json"];
  const options = ["--state-dir", `${scratch}/state`, "--admin-socket", `${scratch}/admin.sock`];
  /**
   * Excludes findings that depend on the test machine, such as its time daemon and its other
   * processes.
   */
  const isOfTheLab = ({ group, check }: Finding): boolean =>
    group !== "host" &&
    check !== "daemon" &&
    check !== "demo" &&
    check !== "process" &&
    group !== "names";
  const check = async (first: readonly string[] = [], triesLeft = 2): Promise<CheckResult> => {
    const { code, stdout, stderr } = await lab.runner.run([...first, ...meshctl, ...options]);
    if (stdout === "") throw new Error(stderr);
    const { findings } = JSON.parse(stdout) as { readonly findings: readonly Finding[] };
    const all = findings.filter(isOfTheLab);
    // Retries, because a probe can time out on a busy machine.
    if (triesLeft > 0 && all.some(({ message: found }) => found.includes("no response within")))
      return check(first, triesLeft - 1);
    return { code, all, problems: all.filter(({ level }) => level !== "ok") };
  };

  test("finds no problem on a clean host, and its dry run of the redirect changes nothing", async () => {
    const before = await lab.dump();
    const { problems, all } = await check();
    expect(problems).toEqual([]);
    expect(all.find(({ check: name }) => name === "dry-run")?.message).toContain(
      "a redirect by iptables works",
    );
    expect(await lab.dump()).toBe(before);
  });

  test("finds Istio's rules, and the suggested command removes only those", async () => {
    const run = (line: string) => lab.runner.run(line.split(" "));
    await run("iptables-nft -t nat -A OUTPUT -p tcp --dport 4444 -j REDIRECT --to-ports 4445");
    // Creates all built-in chains of the table, as on a host that has run a mesh.
    await lab.runner.run(["sh", "-c", "iptables-nft-save | iptables-nft-restore"]);
    const before = await lab.dump();
    await run("iptables-nft -t nat -N ISTIO_OUTPUT");
    await run("iptables-nft -t nat -A ISTIO_OUTPUT -p tcp -j REDIRECT --to-ports 15001");
    await run("iptables-nft -t nat -A OUTPUT -p tcp -j ISTIO_OUTPUT");
    const { code, problems } = await check();
    expect(code).toBe(1);
    expect(problems).toHaveLength(1);
    expect(problems[0]).toMatchObject({ group: "leftovers", level: "error" });
    const [, command = ""] = /then: (.+)$/.exec(problems[0]?.hint ?? "") ?? [];
    expect((await lab.runner.run(["sh", "-c", command])).code).toBe(0);
    expect((await check()).problems).toEqual([]);
    expect(await lab.dump()).toBe(before);
  });

  test("finds a rule that precedes the mesh's rules, in iptables and in nft", async () => {
    await applyRedirect(planned(BACKENDS[0]), lab.runner);
    const rule = "-p tcp -m tcp --dport 80 -j REDIRECT --to-ports 3128";
    await lab.runner.run(`iptables -t nat -I OUTPUT 1 ${rule}`.split(" "));
    const order = async () => (await check()).problems.filter((one) => one.check === "order");
    expect((await order())[0]?.hint).toEndWith(`iptables-nft -t nat -D OUTPUT ${rule}`);
    await lab.runner.run(`iptables -t nat -D OUTPUT ${rule}`.split(" "));
    expect(await order()).toEqual([]);
    await removeRedirect(lab.runner);
    await applyRedirect(planned(BACKENDS[2]), lab.runner);
    const table =
      "table ip other { chain out { type nat hook output priority -150; tcp dport 80 redirect to :3128; }; }\n";
    await lab.runner.run(["nft", "-f", "-"], table);
    expect((await order())[0]?.hint).toContain("nft delete chain ip other out");
    await lab.runner.run(["nft", "delete", "table", "ip", "other"]);
    // Only nft's JSON syntax can express these names.
    for (const name of ["other table", "counter"]) {
      const at = { family: "ip", table: name };
      const chain = { ...at, name: "out", type: "nat", hook: "output", prio: -150 };
      const redirect = { ...at, chain: "out", expr: [{ redirect: null }] };
      const run = (...nftables: object[]) =>
        lab.runner.run(["nft", "-j", JSON.stringify({ nftables })]);
      await run({ table: { family: "ip", name } }, { chain }, { rule: redirect });
      expect((await order())[0]?.hint).toContain(`ip ${name} out`);
      await run({ delete: { table: { family: "ip", name } } });
    }
    await removeRedirect(lab.runner);
  });

  test("finds leftover mesh rules on a host that is not a member", async () => {
    await applyRedirect(planned(BACKENDS[0]), lab.runner);
    const { problems } = await check();
    expect(problems).toMatchObject([{ check: "own-rules", hint: "meshctl host redirect remove" }]);
    await removeRedirect(lab.runner);
  });

  test("reports an IPv4 or IPv6 port conflict with the owning process", async () => {
    const holder = await lab.actor("host", UNMANAGED_UID);
    await holder.send({ act: "listenPlain", address: HOST.ip, port: 15_006 });
    await holder.send({ act: "listenPlain", address: "::1", port: 15_001 });
    const { code, problems } = await check();
    expect(code).toBe(1);
    expect(problems.map(({ check: name }) => name)).toEqual(["port-conflict", "port-conflict"]);
    for (const { message: found } of problems)
      expect(found).toMatch(/pid \d+ \(\S+: .*actor.*\), uid/);
    expect(problems[0]?.message).toContain(`uid ${UNMANAGED_UID}`);
    holder.kill();
    await holder.ended;
  });

  test("reports a nearly full conntrack table", async () => {
    await lab.runner.run("iptables-nft -A INPUT -m conntrack --ctstate INVALID -j DROP".split(" "));
    const [server, client] = [await lab.actor("host", 0), await lab.actor("peer", 0)];
    await server.send({ act: "listenPlain", address: HOST.ip, port: 7_300 });
    await client.send({ act: "dial", address: HOST.ip, port: 7_300, times: 20 });
    // Only the initial network namespace can set the limit, so the test bind-mounts a file over it.
    writeFileSync(`${scratch}/max`, "21\n");
    const script = `mount --bind ${scratch}/max /proc/sys/net/netfilter/nf_conntrack_max && exec "$@"`;
    const { problems } = await check(["unshare", "--mount", "sh", "-c", script, "sh"]);
    expect(problems).toMatchObject([{ check: "table-full", level: "error" }]);
    expect(problems[0]?.message).toMatch(/^\d\d of 21 conntrack entries are in use/);
    expect((await check()).problems).toEqual([]);
  });

  test("run without root, warns about the checks that it had to skip and reports no error", async () => {
    const { code, problems } = await check([
      "setpriv",
      "--reuid=65534",
      "--regid=65534",
      "--clear-groups",
    ]);
    expect(code).toBe(0);
    expect(problems.every(({ level }) => level === "warning")).toBe(true);
    expect(problems.map(({ check: name }) => name)).toEqual(["dry-run", "order", "chains"]);
  });
});
