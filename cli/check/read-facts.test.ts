// Tests that `meshctl check` reports a failure to read a fact as a finding.
import { afterAll, expect, test } from "bun:test";
import { mkdtempSync, rmSync } from "node:fs";
import { createServer, type Server, type Socket } from "node:net";
import { tmpdir } from "node:os";
import { join } from "node:path";
import type { Finding } from "#cli/host/finding.ts";
import { meshctl } from "#test/support/base/cli-terminal.ts";
import { isSkipped, NEEDS_PRIVILEGES } from "#test/support/base/skip.ts";

const directory = mkdtempSync(join(tmpdir(), "ironmesh-facts-"));
const path = `${directory}/admin.sock`;
const open: Server[] = [];
afterAll(() => {
  for (const server of open) server.close();
  rmSync(directory, { recursive: true });
});

/** The findings of `check -o json` on a host whose admin socket responds with `respond`. */
async function findingsWith(respond: (socket: Socket) => void): Promise<readonly Finding[]> {
  const server = createServer((socket) => {
    socket.on("error", () => {});
    socket.once("data", () => respond(socket));
  });
  open.push(server);
  await new Promise<void>((resolve) => server.listen(path, resolve));
  const words = ["check", "-o", "json", "--state-dir", directory, "--admin-socket", path];
  const { out, err } = await meshctl(words);
  await new Promise((resolve) => server.close(resolve));
  if (out === "") throw new Error(`it printed nothing, and said: ${err}`);
  return (JSON.parse(out) as { readonly findings: readonly Finding[] }).findings;
}

for (const [what, response] of [
  ["closes before it responds", ""],
  ["closes in the middle of its response", "HTTP/1.1 200 OK\r\ncontent-length: 100\r\n\r\n{"],
  ["responds with invalid JSON", "HTTP/1.1 200 OK\r\ncontent-length: 1\r\n\r\n{"],
] as const)
  test(`an agent that ${what} becomes a finding, and the rest of the report is printed`, async () => {
    const findings = await findingsWith((socket) => socket.end(response));
    expect(findings.length).toBeGreaterThan(10);
    expect(findings.find(({ check }) => check === "running")).toMatchObject({
      group: "agent",
      level: "warning",
      message: expect.stringContaining("the agent could not be checked: "),
      hint: expect.stringContaining("meshctl check"),
    });
  });

// Other users get a finding that this check needs root.
test.skipIf(isSkipped("inspecting the redirect", NEEDS_PRIVILEGES))(
  "a failure to inspect the redirect becomes a finding",
  async () => {
    const findings = await findingsWith((socket) => socket.end());
    expect(findings.filter(({ group }) => group === "redirect")).toMatchObject([
      { message: expect.stringContaining("not in this test"), level: "warning" },
    ]);
  },
);
