// What the client-only entry point bundles and rejects. test/e2e/hosts/client.test.ts runs its executables.
import { expect, test } from "bun:test";
import { meshctl } from "#test/support/base/cli-terminal.ts";
import { allCommands } from "./help/help.ts";
import { meshctlHelp } from "./run.ts";

const client = (line: string) => meshctl(line.split(" "), { programs: { isClientOnly: true } });

test("the client's bundle has no FFI, and of agent/os only three files that use no system call", async () => {
  const { metafile } = await Bun.build({
    entrypoints: ["cli/client-main.ts"],
    target: "bun",
    splitting: true,
    metafile: true,
  });
  const inputs = Object.entries(metafile?.inputs ?? {});
  const paths = inputs.map(([path]) => path);
  expect(paths).toContain("cli/commands/resources/apply.ts");
  expect(paths.filter((path) => /^agent\/(?:os|control|redirect)\//.test(path)).sort()).toEqual([
    "agent/os/sys/clock.ts",
    "agent/os/sys/system-random.ts",
    "agent/os/sys/waiters.ts",
  ]);
  const imported = inputs.flatMap(([, { imports }]) => imports.map(({ path }) => path));
  expect(imported).toContain("cli/run.ts");
  expect(imported.filter((path) => /^(?:bun:)?ffi$|sqlite|\.node$/.test(path))).toEqual([]);
});

test("the client rejects each command that takes no login, except those that work on files", async () => {
  const withoutLogin = allCommands(meshctlHelp())
    .filter(({ commands }) => commands.length === 0)
    .filter(({ options }) => !options.some(([flags]) => flags.startsWith("--context")))
    .map(({ name }) => name.replace("meshctl ", ""));
  const accepted = [];
  for (const name of withoutLogin)
    if (!(await client(`${name} --no-such-option`)).err.includes("needs a Linux host"))
      accepted.push(name);
  expect(accepted.sort()).toEqual([
    ...["auth context list", "auth context remove", "auth context use", "completion"],
    ...["policy test", "resource plugin test", "resource schema", "server backup-key", "version"],
  ]);
});

test.each([
  ["ca import", "`meshctl ca import`"],
  ["server --advertise a", "`meshctl server`"],
  ["adopt --observe", "--observe"],
  ["auth operator create ann --state-dir /x", "--state-dir"],
  ["status --agent", "a request to the local agent"],
  ["upgrade", "a request to the local agent"],
])("the client names the part of `%s` that needs a host", async (line, subject) => {
  const { exitCode, err } = await client(line);
  expect(err).toStartWith(`error: ${subject} needs a Linux host of the mesh`);
  expect(exitCode).toBe(2);
});

test("the client's help marks the commands of a host, and still describes them", async () => {
  const { out } = await client("server --help");
  expect(out).toMatch(/^ +rotate-secret .* \(Linux hosts only\)/m);
  expect(out).not.toMatch(/^ +list .*Linux/m);
});
