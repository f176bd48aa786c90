// Runs the examples of docs/tasks/from-nginx.md: the resources at a gateway on host a, and the
// directives in nginx on host c. Both must pass the same tests.
import { afterAll, beforeAll, describe, expect, test } from "bun:test";
import { readFileSync, writeFileSync } from "node:fs";
import { textOf } from "#test/docs/pages.ts";
import { Mesh } from "#test/e2e/support/mesh.ts";
import { startNginx, writeSiteCertificate } from "#test/e2e/support/nginx.ts";
import { isSkipped, needsProgram } from "#test/support/base/skip.ts";
import { ADDRESS, canRun, eventually } from "#test/support/hosts/hosts.ts";

const can = (await canRun("from nginx")) && !isSkipped("from nginx", needsProgram("nginx"));
const HOST = "shop.example.com";
/** The apps and most clients run on c. Host b is the office. */
const PAGE = textOf("docs/tasks/from-nginx.md")
  .replaceAll("edge-1", "a")
  .replace(/192\.0\.2\.\d+/g, ADDRESS.c)
  .replaceAll("198.51.100.0/24", `${ADDRESS.b}/32`);
const blocks = (language: string): string[] =>
  [...PAGE.matchAll(/^```(\w+)\n(.*?)^```/gms)].flatMap(([, name, content = ""]) =>
    name === language ? content : [],
  );

let mesh: Mesh;
const pathOf = (file: string): string => `${mesh.hosts.directory}/${file}`;

beforeAll(async () => {
  if (!can) return;
  mesh = await Mesh.up({ agentArgsOnA: ["--access-log", "off"] });
  await writeSiteCertificate(mesh, HOST);
  const app = [process.execPath, new URL("../programs/site-app.ts", import.meta.url).pathname];
  for (const host of ["a", "c"] as const) {
    const log = `site-${host}`;
    mesh.hosts.spawn(host, [...app, "8081", "8082", "8083", "8084", "8085"], { uid: 0, log });
    await eventually("the app listens", () => mesh.log(log).includes("on 8085"));
  }
  for (const line of blocks("sh").join("").trim().split("\n"))
    await mesh.meshctl(
      ...line
        .replace(/\w+\.pem/g, pathOf)
        .split(" ")
        .slice(1),
    );
  await mesh.apply(blocks("yaml").join("---\n"));
  const { server = [], http = [] } = Object.groupBy(blocks("nginx"), (block) =>
    block.startsWith("# shop.conf") ? "server" : "http",
  );
  writeFileSync(pathOf("shop.conf"), server.join(""));
  await startNginx(mesh, http.join(""));
  await eventually(
    "the gateway serves",
    async () => (await curl("c", ADDRESS.a, "/ping")).status > 0,
  );
});
afterAll(() => mesh?.down());

async function curl(from: "b" | "c", address: string, path: string, ...args: readonly string[]) {
  const url = path.startsWith("/") ? `https://${HOST}${path}` : path;
  const options = ["-s", "--path-as-is", "-m", "20", "--cacert", pathOf("ca.pem"), "-i"];
  const command = ["curl", ...options, "--connect-to", `::${address}:`, ...args, url];
  const { stdout } = await mesh.hosts.run(from, command, { uid: 0 });
  const [head = "", body = ""] = stdout.split("\r\n\r\n");
  return { status: Number(head.split(" ")[1] ?? 0), head: head.toLowerCase(), body };
}

for (const [proxy, address] of Object.entries({ nginx: ADDRESS.c, gateway: ADDRESS.a }))
  describe.skipIf(!can)(proxy, () => {
    const get = (path: string, ...args: readonly string[]) => curl("c", address, path, ...args);
    const statusOf = async (...args: Parameters<typeof get>) => (await get(...args)).status;
    const atApp = async (...args: Parameters<typeof get>) => JSON.parse((await get(...args)).body);

    test("redirects to HTTPS, and serves HTTP/2 with the listed cipher suites", async () => {
      const { status, head } = await get(`http://${HOST}/a?b`);
      expect(status).toBe(301);
      expect(head).toContain(`location: https://${HOST}/a?b`);
      const tls12 = ["--tls-max", "1.2", "--ciphers"];
      expect((await get("/", ...tls12, "ECDHE-ECDSA-AES128-GCM-SHA256")).head).toStartWith(
        "http/2 200",
      );
      expect(await statusOf("/", ...tls12, "ECDHE-ECDSA-AES256-GCM-SHA384")).toBe(0);
    });

    test("balances the API, and keeps a client at one web server", async () => {
      const portsOf = async (path: string): Promise<number> => {
        const ports = new Set<number>();
        for (let i = 0; i < 20 && ports.size < 2; i++) ports.add((await atApp(path)).port);
        return ports.size;
      };
      expect([await portsOf("/api/"), await portsOf("/")]).toEqual([2, 1]);
    });

    test("responds, redirects and rewrites by location", async () => {
      expect(await get("/ping")).toMatchObject({ status: 200, body: "pong" });
      const { status, head } = await get("/sale?a=1");
      expect(status).toBe(302);
      expect(head).toContain(`location: https://${HOST}/offers?a=1`);
      expect(await atApp("/static/a.css")).toMatchObject({ port: 8085, url: "/static/a.css" });
      expect((await atApp("/api/users?a=1")).url).toBe("/users?a=1");
      expect((await atApp("/item/7?a=1")).url).toBe("/products/7?a=1");
      expect((await atApp("/item/new")).url).toBe("/item/new");
    });

    test("edits headers, and passes a WebSocket upgrade", async () => {
      const { head, body } = await get("/", "-Hx-real-ip: 192.0.2.66");
      expect(JSON.parse(body).headers).toMatchObject({
        host: HOST,
        "x-real-ip": ADDRESS.c,
        "x-forwarded-for": ADDRESS.c,
        "x-forwarded-proto": "https",
      });
      expect(head).toContain("strict-transport-security: max-age=31536000");
      expect(head).not.toContain("x-powered-by");
      expect(
        await statusOf("/", "--http1.1", "-Hconnection: upgrade", "-Hupgrade: websocket"),
      ).toBe(101);
    });

    test("retries a 503, and shows the error page after a timeout or a reset", async () => {
      const isNginx = proxy === "nginx";
      const body = "<h1>Back soon</h1>";
      expect(await statusOf(`/api/flaky?${proxy}`)).toBe(200);
      expect(await statusOf(`/api/flaky?post-${proxy}`, "-da")).toBe(isNginx ? 503 : 200);
      expect(await get("/api/silent")).toMatchObject({ status: 504, body });
      expect(await get("/crash", "-da")).toMatchObject({ status: isNginx ? 502 : 503, body });
    });

    test("admits only the office to the admin pages", async () => {
      expect((await curl("b", address, "/admin/users")).status).toBe(200);
      for (const path of ["/admin", "//admin/", "/%61dmin", "/a/../admin", "/a/..%2Fadmin"])
        expect([path, await statusOf(path, `-Hx-forwarded-for: ${ADDRESS.b}`)]).toEqual([
          path,
          403,
        ]);
    });

    test("limits the logins of each address", async () => {
      for (const status of [200, 200, 200, 429]) expect(await statusOf("/login")).toBe(status);
      for (const path of ["//login", "/%6cogin"]) expect(await statusOf(path)).toBe(429);
      expect((await curl("b", address, "/login")).status).toBe(200);
    });

    test("limits uploads by location", async () => {
      const upload = (bytes: number): string[] => {
        writeFileSync(pathOf("upload"), Buffer.alloc(bytes));
        return ["--data-binary", `@${pathOf("upload")}`];
      };
      expect((await atApp("/", ...upload(2 ** 20))).bytes).toBe(2 ** 20);
      expect(await statusOf("/", ...upload(2 ** 20 + 1))).toBe(413);
      expect((await atApp("/upload/a", ...upload(2 ** 21))).bytes).toBe(2 ** 21);
    });

    test("compresses JSON", async () => {
      const { head, body } = await get("/", "--compressed", "-Haccept-encoding: gzip");
      expect(head).toContain("content-encoding: gzip");
      expect(head).toContain("vary: accept-encoding");
      expect(JSON.parse(body).url).toBe("/");
    });

    test("logs in the combined format", async () => {
      await get("/item/1?logged", "--http1.1", "-A", "a browser");
      const log = () =>
        proxy === "nginx" ? readFileSync(pathOf("access.log"), "utf8") : mesh.log("agent-a");
      const line = await eventually("the request is logged", () => /^.*logged.*/m.exec(log())?.[0]);
      expect(line).toMatch(
        /^[\d.]+ - - \[\d\d\/[A-Z][a-z]{2}\/\d{4}(:\d\d){3} [+-]\d{4}\] "GET \/item\/1\?logged HTTP\/1.1" 200 20\d\d "-" "a browser"$/,
      );
    });
  });
