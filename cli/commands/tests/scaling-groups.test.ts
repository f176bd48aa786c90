// The commands of a scaling group against a real config server, from the token to a host that joins again after its removal.

import { afterAll, beforeAll, expect, test } from "bun:test";
import {
  chmodSync,
  existsSync,
  mkdirSync,
  mkdtempSync,
  renameSync,
  rmSync,
  symlinkSync,
  writeFileSync,
} from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import type { TokenView } from "#agent/api/operator/operator-api.ts";
import { SILENT_LOG } from "#agent/base/log.ts";
import { joinHost } from "#agent/control/identity/join.ts";
import { readHostState, recordRemoval } from "#agent/control/state/host-state.ts";
import { type Lines, safeText } from "#cli/base/safe-text.ts";
import { processTerminal } from "#cli/base/terminal.ts";
import type { CommandContext } from "#cli/client/command-context.ts";
import type { Programs } from "#cli/options/programs.ts";
import { runCli } from "#cli/run.ts";
import { joinWhenReady } from "#cli/service/first-boot.ts";
import { readMembership } from "#cli/service/membership.ts";
import { meshctl } from "#test/support/base/cli-terminal.ts";
import { stateFilesIn } from "#test/support/base/state-files.ts";
import { GroupServer } from "#test/support/server/group-server.ts";

const root = mkdtempSync(join(tmpdir(), "ironmesh-cli-groups-"));
const tokenFile = join(root, "token");
const env = { HOME: root, XDG_CONFIG_HOME: root };
const programs = {
  kernelGaps: async (_options): ReturnType<Programs["kernelGaps"]> => [],
  join: (token, stateDir, choice) =>
    joinHost(`${token}`, stateDir, { wallMs: Date.now, log: SILENT_LOG }, choice),
} as Programs;
let server: GroupServer;
let token: string;

const run = (line: string) => meshctl(line.split(" "), { env, programs });
const joinLine = (machine: string): string =>
  `join --no-check --token-file ${tokenFile} --state-dir ${root}/${machine}`;
const nameOf = async (machine: string) => (await readHostState(join(root, machine)))?.host ?? "";

/** `join --wait`. Each of its pauses runs the next of `events` instead of sleeping. Returns the exit code and all output. */
async function wait(machine: string, ...events: (() => unknown)[]) {
  const lines: string[] = [];
  const record = (text: Lines): void => void lines.push(safeText(text));
  const sleep = async (): Promise<void> => {
    const event = events.shift();
    if (event === undefined) throw new Error("still waiting");
    await event();
  };
  const terminal = { ...processTerminal(), env, out: record, err: record, sleep };
  const code = await runCli([...joinLine(machine).split(" "), "--wait"], terminal, programs);
  return { code, said: lines.join("\n") };
}

beforeAll(async () => {
  server = await GroupServer.start(join(root, "server"));
  server.logIn();
  const { url, caSha256, operatorTokenFile } = server.registry;
  await run(`auth login ${url} --ca-sha256 ${caSha256} --token-file ${operatorTokenFile}`);
  const create = "host token create --group web --label role=web --service-account web";
  token = (await run(`${create} --max-hosts 2 --ttl 90d --remove-after 15m`)).out;
});
afterAll(async () => {
  await server.close();
  rmSync(root, { recursive: true });
});

test.each([
  ["host token create --group web --ttl 1d", "needs --max-hosts and --ttl"],
  ["host token create --group web --max-hosts 2", "needs --max-hosts and --ttl"],
  ["host token create --group web --names * --max-hosts 2 --ttl 1d", "not a valid name pattern"],
  ["host token create --group web --max-hosts 2 --ttl 400d", "to 366d"],
  ["host token create --host vm1 --max-hosts 2", "cannot be used with"],
  ["host token create --host vm1 --label role", "NAME=VALUE"],
  ["host token create --host vm1 --label role=*", "must be a label value"],
  ["host token create --host vm1 --remove-after 2s", "from 10s"],
  ["join --wait", "--token-file"],
])("`%s` is rejected with `%s`", async (line, said) => {
  const { exitCode, err } = await run(line);
  expect(err).toContain(said);
  expect(exitCode).toBeGreaterThan(0);
});

test("join --wait waits while the token file is missing, empty, unrendered or partial, and never prints the token", async () => {
  const write = (text: string) => () => writeFileSync(tokenFile, text, { mode: 0o600 });
  const texts = ["", "{{ token }}", token.slice(0, 150), `${token}\r\n`];
  const { code, said } = await wait("a", ...texts.map(write));
  expect({ code, said }).toMatchObject({ code: 0 });
  expect(said).toMatch(/does not exist\n.*is empty\n.*begins with.*\n.*damaged.*\n.*has joined/);
  expect(said).not.toContain("im1.ey");
  expect(await server.names()).toEqual([await nameOf("a")]);
});

test("a member does not join twice, a duplicate hostname gets another name, and a full group makes the next host wait", async () => {
  expect(await wait("a")).toEqual({ code: 0, said: "" });
  expect((await run(joinLine("a"))).out).toContain("is a member already");
  expect((await run(`${joinLine("b")} --name db-1`)).err).toContain("does not match");
  expect((await run(`${joinLine("b")} --name ${await nameOf("a")}`)).err).toContain("name_taken");
  expect((await run(joinLine("b"))).exitCode).toBe(0);
  expect(await nameOf("b")).toMatch(/^web-.*-[0-9a-f]{6}$/);
  expect((await run("host token list")).out).toMatch(/web-\*.*web: 2 of 2 hosts +role=web +15m/);
  const third = await wait("c", async () => run(`host remove ${await nameOf("b")}`));
  expect(third).toMatchObject({ code: 0, said: expect.stringContaining("maximum number") });
});

test("a removed host joins again under its name, also after a crash half way; one that an operator removed does not", async () => {
  const name = await nameOf("c");
  // While no agent is connected, the removal is indistinguishable from an automatic removal of an
  // absent host.
  expect((await run(`host remove ${name}`)).err).toMatch(
    /can join again.*token revoke [0-9a-f]{12}/,
  );
  expect(await wait("c")).toMatchObject({ code: 0, said: expect.stringContaining(`as ${name}`) });
  renameSync(join(root, "c"), join(root, "c.joined"));
  expect(await wait("c")).toEqual({ code: 0, said: "" });
  expect([await nameOf("c"), existsSync(join(root, "c.joined"))]).toEqual([name, false]);
  await run(`host remove ${name}`);
  const state = await readHostState(join(root, "c"));
  const files = stateFilesIn(join(root, "c"));
  if (state !== undefined) recordRemoval(files, state);
  await files.flush();
  expect(await wait("c")).toMatchObject({
    code: 1,
    said: expect.stringContaining("an operator removed"),
  });
});

test("the join unit reads no symlink or FIFO that the agent's user has planted", async () => {
  const [marker, elsewhere] = [join(root, "c/removed"), join(root, "elsewhere")];
  const membership = async () => (await readMembership(join(root, "c"))).is;
  renameSync(marker, elsewhere);
  symlinkSync(elsewhere, marker);
  expect(await membership()).toBe("removed");
  expect(Bun.spawnSync(["mkfifo", join(root, "c/identities/pipe.json")]).exitCode).toBe(0);
  expect(await membership()).toBe("removed");
});

test("the join unit waits while an admin keeps the agent stopped, but joins after `meshctl host leave`", async () => {
  const [bin, path] = [join(root, "bin"), process.env["PATH"]];
  mkdirSync(bin);
  const context = { terminal: processTerminal(), programs } as CommandContext;
  const prepare = () => Promise.reject(new Error("joins"));
  const outcomeIf = (units: string): Promise<string> => {
    const script = `#!/bin/sh\n[ "$1" = is-active ] && echo inactive || echo ${units}\n`;
    writeFileSync(join(bin, "systemctl"), script, { mode: 0o755 });
    const boot = { source: tokenFile, stateDir: join(root, "c"), name: undefined, prepare };
    return joinWhenReady(context, boot).then(
      () => "waits",
      (cause: Error) => cause.message,
    );
  };
  process.env["PATH"] = `${bin}:${path}`;
  try {
    expect([await outcomeIf("enabled"), await outcomeIf("disabled")]).toEqual(["waits", "joins"]);
  } finally {
    process.env["PATH"] = path;
  }
});

test("host set shows which Workloads a host gains and loses, and --dry-run changes nothing", async () => {
  const name = await nameOf("a");
  const spec = "{hostSelector: {matchLabels: {role: web}}, serviceAccount: web, process: {uid: 7}}";
  const stdin = `{apiVersion: ironmesh.dev/v1, kind: Workload, metadata: {name: web}, spec: ${spec}}`;
  expect((await meshctl(["apply", "-f", "-"], { env, stdin })).exitCode).toBe(0);
  expect((await run("get workloads")).out).toContain("on hosts with role=web");
  expect((await run(`host set ${name} --label role=api --dry-run`)).err).toContain(
    "would lose Workload default/web",
  );
  expect((await run("host list")).out).toMatch(/role=web +default\/web +web \(token \w+\) +15m/);
  const change = `host set ${name} --unlabel role --label zone=a --remove-after never`;
  expect((await run(change)).err).toContain("add --confirm weaker-security");
  expect((await run("host list")).out).toContain("role=web");
  await run(`${change} --confirm weaker-security`);
  expect((await run("host list")).out).toMatch(/ zone=a +- +web \(token \w+\) +never/);
  expect((await run(`host set ${name} --label role=web`)).err).toContain("gains Workload");
  expect((await run(`host set ${name} --label a,b=c`)).err).toContain("is not a label name");
});

test("a revoked token admits no host and leaves its members, until --remove-hosts", async () => {
  const [{ id }] = JSON.parse((await run("host token list -o json")).out) as [TokenView];
  expect((await run(`host token revoke ${id}`)).err).toContain("remain members (1)");
  expect(await wait("d")).toMatchObject({ code: 1, said: expect.stringContaining("revoked") });
  expect(await wait("a")).toEqual({ code: 0, said: "" });
  expect((await run("status")).err).toContain("group web has no valid token");
  expect((await run(`host token revoke ${id} --remove-hosts`)).out).toContain(
    `removed ${await nameOf("a")}`,
  );
  expect(await server.names()).toEqual([]);
  chmodSync(tokenFile, 0o644);
  expect(await wait("d")).toMatchObject({ code: 1, said: expect.stringContaining("chmod 600") });
});

test("a group token outlives the rotation of its creator's token, and each command that revokes it warns", async () => {
  const admin = server.operator;
  const invite = async (): Promise<string> => {
    server.operator = (await run("auth operator create ci --replace --role admin")).out.trim();
    const made = await server.token({ host: "ci-*", group: { name: "fleet", hostsMax: 3 } });
    server.operator = admin;
    return made;
  };
  const kept = await invite();
  expect((await run("auth operator create ci --replace")).err).toContain("group tokens stay valid");
  expect((await server.join(kept, "ci-1")).outcome).toBe("ok");
  for (const line of ["create ci --replace --role read", "roles ci read", "revoke ci"]) {
    const revoked = await invite();
    expect((await run(`auth operator ${line}`)).err).toContain("revoked a token of group fleet");
    expect((await server.join(revoked, "ci-2")).outcome).toBe("token_unknown");
  }
});
