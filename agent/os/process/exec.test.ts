// Tests running external programs, and their debug log.
import { expect, test } from "bun:test";
import { SILENT_LOG } from "#agent/base/log.ts";
import { hostRunner, loggedRunner } from "./exec.ts";

test.each([
  ["0.9.8", 'Could not open file "/dev/stdin": No such device or address'],
  ["1.0.9", 'Not a regular file: "/dev/stdin"'],
])("a program that rejects a socket as input, as nft %s does, gets a pipe", async (_, message) => {
  const nft = [
    "sh",
    "-c",
    `if [ -S /dev/stdin ]; then echo 'Error: ${message}' >&2; exit 1; fi; cat /dev/stdin; exit 3`,
  ];
  const runner = hostRunner();
  for (const text of ["one", "another"])
    expect(await runner.run(nft, text)).toEqual({ code: 3, stdout: text, stderr: "" });
  expect(await runner.run(["true"])).toEqual({ code: 0, stdout: "", stderr: "" });
});

test("the debug log has a firewall program's command, exit code and stderr, but not its input", async () => {
  const lines: unknown[] = [];
  const runner = loggedRunner(hostRunner(), {
    ...SILENT_LOG,
    debug: (...line) => lines.push(line),
  });
  const ran = await runner.run(["sh", "-c", "cat; echo no >&2; exit 3"], "rules");
  expect(ran).toEqual({ code: 3, stdout: "rules", stderr: "no\n" });
  const fields = { command: "sh -c cat; echo no >&2; exit 3", code: 3, stderr: "no\n" };
  expect(lines).toEqual([["firewall program ran", { ...fields, ms: expect.any(Number) }]]);
});
