// Tests that a join token passed as an argument to the real executable does not stay visible to
// other users in /proc.
import { afterAll, beforeAll, expect, test } from "bun:test";
import { type ChildProcess, spawn } from "node:child_process";
import { existsSync, mkdtempSync, readFileSync, rmSync } from "node:fs";
import { type AddressInfo, createServer, type Socket } from "node:net";
import { tmpdir } from "node:os";
import { join, resolve } from "node:path";
import { writeJoinToken } from "#agent/api/session/join-token.ts";
import { eventually } from "#test/support/hosts/hosts.ts";

const EXECUTABLE = resolve("dist/meshctl");
const isBuilt = existsSync(EXECUTABLE);
if (!isBuilt)
  console.error("SKIPPED the executable: dist/meshctl is not built: run `npm run build`.");

const stateDir = mkdtempSync(join(tmpdir(), "ironmesh-argv-"));
const callers: Socket[] = [];
/**
 * Accepts connections and never responds, so that the command is still running while the test reads
 * /proc.
 */
const silent = createServer((socket) => {
  socket.on("error", () => undefined);
  callers.push(socket);
});
let token = "";

beforeAll(async () => {
  await new Promise<void>((done) => silent.listen(0, "127.0.0.1", done));
  const { port } = silent.address() as AddressInfo;
  token = writeJoinToken({
    servers: [`https://127.0.0.1:${port}`],
    caSha256: "ab".repeat(32),
    host: "vm1",
    serviceAccounts: [],
    expiresAtMs: Date.now() + 60_000,
    secret: "s".repeat(43),
  });
});
afterAll(() => {
  for (const socket of callers) socket.destroy();
  silent.close();
  rmSync(stateDir, { recursive: true });
});

const seen = (child: ChildProcess, file: "cmdline" | "environ"): string =>
  readFileSync(`/proc/${child.pid}/${file}`, "utf8");

test.skipIf(!isBuilt).each([
  ["join", ["join", "TOKEN", "--no-service", "--state-dir", stateDir], ["join", "-"]],
  ["check", ["check", "--token=TOKEN", "--state-dir", stateDir], ["check", "--token=-"]],
])("%s removes a token from its command line, continues, and warns", async (_, args, after) => {
  const given = args.map((word) => word.replace("TOKEN", token));
  const child = spawn(EXECUTABLE, given, { stdio: ["ignore", "pipe", "pipe"] });
  let stderr = "";
  child.stderr.on("data", (text) => {
    stderr += String(text);
  });
  const ended = new Promise((done) => child.once("exit", done));
  const before = callers.length;
  try {
    await eventually("the agent connects with that token", async () => callers.length > before);
    expect(seen(child, "cmdline")).not.toContain(token);
    expect(seen(child, "cmdline").split("\0").slice(1, 3)).toEqual(after);
    expect(seen(child, "environ")).not.toContain(token);
    await eventually("the warning is logged", async () => stderr.includes("next time:"));
    expect(stderr).toContain("every user of this host can read");
    expect(stderr).not.toContain(token);
  } finally {
    child.kill("SIGKILL");
    await ended;
  }
});
