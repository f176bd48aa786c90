// Real servers judge generated spellings of requests. They have no access checks, and get the bytes
// that a gateway and their agent forward. Each file holds its own path.
import { afterAll, expect, test } from "bun:test";
import { type ChildProcess, execFileSync, spawn } from "node:child_process";
import { chmodSync, mkdirSync, mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { connect } from "node:net";
import { tmpdir } from "node:os";
import { dirname, join, resolve } from "node:path";
import { freePort } from "#test/support/base/free-port.ts";
import { isSkipped, needsProgram } from "#test/support/base/skip.ts";
import { OidcWorld } from "#test/support/gateway/oidc-mesh.ts";
import { APP_FILES, type App, searchSpellings } from "#test/support/spellings/search.ts";

const PROGRAMS = resolve("test/e2e/programs/web-servers");
const SEEDS = 50;
const world = new OidcWorld();
const root = mkdtempSync(join(tmpdir(), "web-servers-"));
const children: ChildProcess[] = [];

afterAll(() => {
  for (const child of children) child.kill();
  rmSync(root, { recursive: true, force: true });
});

const appAt =
  (port: number): App =>
  (head) =>
    new Promise((done, fail) => {
      let response = "";
      connect(port, "127.0.0.1")
        .on("data", (bytes) => {
          response += bytes;
        })
        .on("error", fail)
        .on("end", () => done(APP_FILES.find((file) => response.endsWith(`\r\n\r\n${file}`))))
        .write(`${head.slice(0, -2)}connection: close\r\n\r\n`);
    });

async function start(commandFor: (port: number) => string[], env: object = {}): Promise<App> {
  const port = await freePort();
  const [command = "", ...args] = commandFor(port);
  const child = spawn(command, args, {
    cwd: root,
    env: { ...process.env, ...env },
    stdio: "ignore",
  });
  children.push(child);
  const app = appAt(port);
  const probe = async () => app(`GET ${APP_FILES[0]} HTTP/1.1\r\nhost: app\r\n\r\n`);
  while ((await probe().catch(() => undefined)) === undefined) {
    if (child.exitCode !== null) throw new Error(`${command} ${args.join(" ")} has exited`);
    await Bun.sleep(200);
  }
  return app;
}

function nginx(port: number): string[] {
  const http = `access_log off; server { listen 127.0.0.1:${port}; root ${root}; }`;
  writeFileSync(`${root}/nginx.conf`, `daemon off; pid nginx.pid; events {} http { ${http} }`);
  return ["nginx", "-p", root, "-e", "stderr", "-c", "nginx.conf"];
}

test.skipIf(isSkipped("web servers", needsProgram("nginx", "java", "mvn", "python3")))(
  "Python, Node, Java and nginx serve no protected file to any spelling",
  async () => {
    const peers = execFileSync("bash", ["test/peers/web-servers"], { encoding: "utf8" }).trim();
    chmodSync(root, 0o755);
    for (const file of APP_FILES) {
      mkdirSync(dirname(root + file), { recursive: true });
      writeFileSync(root + file, file);
    }
    const python = { PYTHONPATH: `${peers}/python:${PROGRAMS}`, PYTHONDONTWRITEBYTECODE: "1" };
    const apps = {
      Flask: await start(
        (port) => ["python3", "-m", "gunicorn", "-b", `127.0.0.1:${port}`, "files:app"],
        python,
      ),
      "http.server": await start((port) => [
        "python3",
        "-m",
        "http.server",
        "-b",
        "127.0.0.1",
        `${port}`,
      ]),
      Express: await start((port) => ["node", `${PROGRAMS}/files.cjs`, `${port}`, ...APP_FILES], {
        NODE_PATH: `${peers}/node_modules`,
      }),
      Tomcat: await start((port) => [
        "java",
        "-cp",
        `${peers}/java/*`,
        `${PROGRAMS}/Files.java`,
        `${port}`,
      ]),
      nginx: await start(nginx),
    };
    const { faults, served } = await searchSpellings(world, apps, { seeds: SEEDS, requests: 100 });
    expect({ count: faults.length, first: faults.slice(0, 20) }).toEqual({ count: 0, first: [] });
    for (const name of Object.keys(apps)) expect(served[name]).toBeGreaterThan(10 * SEEDS);
  },
  600_000,
);
