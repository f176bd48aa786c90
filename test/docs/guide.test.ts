// Runs the guide's server commands through a shell, against a real config server on loopback.
// test/vm/first-steps.test.ts runs the whole walk-through on booted machines, in the full tier.
import { afterAll, beforeAll, expect, test } from "bun:test";
import { mkdtempSync, readFileSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { parse } from "yaml";
import { TRUST_DOMAIN_DEFAULT } from "#agent/api/options/server-options.ts";
import { SILENT_LOG } from "#agent/base/log.ts";
import { systemClock, systemTimers } from "#agent/os/sys/clock.ts";
import { type Registry, startRegistry } from "#registry/registry.ts";
import { meshctl } from "#test/support/base/cli-terminal.ts";
import { linksOf, PAGES, textOf } from "./pages.ts";
import { readShellBlocks, WALK_THROUGH } from "./walk-through.ts";

const MAIN = new URL("../../cli/main.ts", import.meta.url).pathname;
const directory = mkdtempSync(join(tmpdir(), "ironmesh-guide-"));
let server: Registry;

beforeAll(async () => {
  server = await startRegistry(
    {
      stateDir: join(directory, "server"),
      listen: { address: "127.0.0.1", port: 0 },
      advertise: ["127.0.0.1"],
      trustDomain: TRUST_DOMAIN_DEFAULT,
    },
    { clock: systemClock(), timers: systemTimers(), log: SILENT_LOG },
  );
});
afterAll(async () => {
  await server.close();
  rmSync(directory, { recursive: true });
});

async function shell(command: string) {
  const script = `meshctl() { "${process.execPath}" "${MAIN}" "$@"; }\n${command}`;
  const child = Bun.spawn(["bash", "-c", script], {
    env: { ...process.env, IRONMESH_CONFIG: join(directory, "contexts.json") },
    stderr: "pipe",
  });
  const [out, err, code] = await Promise.all([
    child.stdout.text(),
    child.stderr.text(),
    child.exited,
  ]);
  return { command, out, err, code };
}

test("the guide has five pages of at most 5,000 words, and both indexes lead with them", () => {
  const guide = PAGES.filter((page) => page.startsWith("docs/guide/"));
  expect(guide).toHaveLength(5);
  expect(guide.map(textOf).join("\n").match(/\S+/g)?.length).toBeLessThanOrEqual(5_000);
  for (const index of ["README.md", "docs/README.md"]) {
    const linked = linksOf(index).filter((target) => target.endsWith(".md"));
    expect(linked.slice(0, 5).sort()).toEqual(guide.toSorted());
  }
});

test("the README's only commands start, test and install Ironmesh", () => {
  const commands = readShellBlocks("README.md").flatMap((block) => block.commands);
  expect(commands.map((command) => command.replace(/#.*/, "").trim())).toEqual([
    "npm start",
    "npm test",
    'npm install -g "./$(npm pack --silent)"', // test/e2e/demo/npm-install.test.ts runs these two
    "meshctl demo",
  ]);
});

test("the README is short, and shows the demo's policy with the real explanation", async () => {
  const readme = textOf("README.md");
  expect(readme.match(/\S+/g)?.length).toBeLessThan(800);
  const [, policy = ""] = /```yaml\n([^`]+)/.exec(readme) ?? [];
  const [, command = "", output] = /```console\n\$ meshctl (.*)\n([^`]+)\n/.exec(readme) ?? [];
  expect(parse(policy)).toEqual(parse(textOf("cli/demo/examples/reviews-only-productpage.yaml")));
  const env = { IRONMESH_CONFIG: join(directory, "readme.json") };
  const run = (line: string, stdin = "") => meshctl(line.split(" "), { env, stdin });
  const token = readFileSync(server.operatorTokenFile, "utf8");
  await run(`auth login ${server.url} --ca-sha256 ${server.caSha256}`, token);
  const resources = `${textOf("cli/demo/bookstore.yaml")}---\n${policy}`;
  expect(await run("apply -f -", resources)).toMatchObject({ exitCode: 0 });
  expect(await run(command)).toMatchObject({ out: output });
});

test("the guide's server commands succeed, and its policy allows only shop", async () => {
  const commands = WALK_THROUGH.filter(({ machine }) => machine === "the server")
    .flatMap((block) => block.commands)
    // This one needs root and systemd. The server above replaces it.
    .filter((command) => !command.startsWith("meshctl server install"));
  for (const command of commands) {
    const filledIn = command
      .replace("https://10.0.0.5:15010", server.url)
      .replace("HASH", server.caSha256)
      .replace("/var/lib/ironmesh/server/operator-token", server.operatorTokenFile);
    expect(await shell(filledIn)).toMatchObject({ code: 0 });
  }
  expect(await shell("meshctl explain --from shop --to hello")).toMatchObject({ code: 0 });
  expect(await shell("meshctl explain --from hello --to hello")).toMatchObject({
    code: 1,
    out: expect.stringContaining("hello-callers"),
  });
});
