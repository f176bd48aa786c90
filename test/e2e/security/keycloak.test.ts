// Tests the logins of users and operators with the real Keycloak, which runs on c. Hosts a and b are
// gateways with four threads, and b runs under Deno. The browser is curl.
import { afterAll, beforeAll, expect, test } from "bun:test";
import { execFileSync } from "node:child_process";
import { cpSync, mkdirSync, readFileSync, writeFileSync } from "node:fs";
import { GATEWAY_WORKLOAD } from "#test/e2e/support/gateway-mesh.ts";
import { Mesh } from "#test/e2e/support/mesh.ts";
import { UID } from "#test/e2e/support/ports.ts";
import { timed } from "#test/e2e/support/timed.ts";
import { writeCredential } from "#test/support/gateway/credential-files.ts";
import { ADDRESS, canRun, eventually } from "#test/support/hosts/hosts.ts";
import { testCa, testServerPem } from "#test/support/security/test-pki.ts";

const can = await canRun("Keycloak");
const KEYCLOAK = `https://${ADDRESS.c}:8443`;
const ISSUER = `${KEYCLOAK}/realms/shop`;
const SERVER = `https://${ADDRESS.c}:15010`;
const WIKI = "https://wiki.example.com";
/** Basic authentication must encode these characters. */
const SECRET = "a secret+with:100%";

const client = (method: string) => ({
  id: method,
  clientId: method,
  secret: SECRET,
  redirectUris: [`${WIKI}/oauth2/*`, `${SERVER}/*`],
  attributes: { "client.secret.authentication.allowed.method": method },
  protocolMappers: [
    {
      name: "groups",
      protocol: "openid-connect",
      protocolMapper: "oidc-group-membership-mapper",
      config: { "claim.name": "groups", "full.path": "false", "id.token.claim": "true" },
    },
  ],
});
const user = (name: string) => ({
  id: name,
  username: name,
  firstName: name,
  lastName: name,
  email: `${name}@example.com`,
  emailVerified: name !== "eve",
  enabled: true,
  groups: name === "guest" ? [] : ["staff"],
  credentials: [{ type: "password", value: "password" }],
});
const REALM = {
  realm: "shop",
  enabled: true,
  passwordPolicy: "hashAlgorithm(pbkdf2-sha256) and hashIterations(1)",
  revokeRefreshToken: true,
  groups: [{ name: "staff" }],
  clients: ["client_secret_basic", "client_secret_post"].map(client),
  users: ["ann", "bob", "eve", "guest"].map(user),
};

const APP = `require("node:http").createServer((request, response) => response.end(request.headers["x-email"])).listen(8300)`;
const STAFF_ONLY = /apiVersion: security[^`]+/
  .exec(readFileSync("docs/tasks/single-sign-on.md", "utf8"))?.[0]
  .replace("istio-system", "default");
const RESOURCES = `${GATEWAY_WORKLOAD.replace("[a]", "[a, b]")}
apiVersion: ironmesh.dev/v1
kind: Workload
metadata: { name: wiki, labels: { app: wiki } }
spec:
  hosts: [b]
  serviceAccount: backend
  process: { uid: ${UID.versionOne} }
  services: [{ name: wiki, ports: [{ port: 8300, protocol: HTTP }] }]
---
apiVersion: networking.istio.io/v1
kind: Gateway
metadata: { name: sites }
spec:
  selector: { istio: ingressgateway }
  servers:
    - { port: { number: 80, name: http, protocol: HTTP }, hosts: [wiki.example.com] }
    - port: { number: 443, name: https, protocol: HTTPS }
      hosts: [wiki.example.com]
      tls: { mode: SIMPLE, credentialName: sites }
---
apiVersion: networking.istio.io/v1
kind: VirtualService
metadata: { name: wiki }
spec: { hosts: [wiki.example.com], gateways: [sites], http: [{ route: [{ destination: { host: wiki } }] }] }
---
${STAFF_ONLY}---
`;
const policy = (clientId: string, refreshInterval: string) => `apiVersion: ironmesh.dev/v1
kind: OIDCAuthentication
metadata: { name: wiki }
spec:
  selector: { matchLabels: { istio: ingressgateway } }
  issuer: ${ISSUER}
  clientId: ${clientId}
  credentialName: wiki
  outputClaimToHeaders: [{ header: x-email, claim: email }]
  session: { refreshInterval: ${refreshInterval} }
`;

let mesh: Mesh;
let jars = 0;
const file = (name: string): string => `${mesh.hosts.directory}/${name}`;

async function curl(host: "a" | "b", ...args: readonly string[]): Promise<string> {
  const command = ["curl", "-sk", "--connect-to", `wiki.example.com::${ADDRESS[host]}:`, ...args];
  return (await mesh.hosts.run("c", command, { uid: 0 }, 60_000)).stdout;
}

async function update(path: string, body: object): Promise<void> {
  const form = "grant_type=password&client_id=admin-cli&username=admin&password=admin";
  const tokens = await curl(
    "a",
    "-d",
    form,
    `${KEYCLOAK}/realms/master/protocol/openid-connect/token`,
  );
  const args = [
    "-X",
    "PUT",
    "--oauth2-bearer",
    JSON.parse(tokens).access_token,
    "--json",
    JSON.stringify(body),
  ];
  expect(await curl("a", ...args, "-w%{http_code}", `${KEYCLOAK}/admin/realms${path}`)).toMatch(
    /^20\d$/,
  );
}

/** Fills in Keycloak's form. Returns the last page, its URL, and the site's cookies. */
async function logIn(name: string, host: "a" | "b" = "a", start = WIKI) {
  const jar = file(`jar-${jars++}`);
  const browse = (...args: string[]) =>
    curl(host, "-L", "-Haccept:text/html", "-b", jar, "-c", jar, ...args);
  const form = await browse(start);
  expect(form).toContain("action=");
  const action = `${/action="([^"]+)/.exec(form)?.[1]}`.replaceAll("&amp;", "&");
  const [page, url] = (
    await browse("-d", `username=${name}&password=password`, "-w|url|%{url_effective}", action)
  ).split("|url|");
  const cookie = `${readFileSync(jar, "utf8")
    .match(/__Host-\S+-s\d\t.*/g)
    ?.join("; ")
    .replaceAll("\t", "=")}`;
  return { page, url, cookie, browse };
}

/** The distinct statuses of eight parallel connections. */
async function statuses(
  host: "a" | "b",
  cookie: string,
  url = WIKI,
  ...args: string[]
): Promise<string> {
  const options = [
    "--http1.1",
    "-Z",
    "--parallel-immediate",
    "-w%{http_code} ",
    "-o/dev/null",
    ...args,
  ];
  const codes = await curl(host, ...options, `-Hcookie:${cookie}`, `${url}/[1-8]`);
  return [...new Set(codes.trim().split(" "))].join();
}

if (can)
  beforeAll(async () => {
    const installed = execFileSync("bash", ["test/peers/keycloak"], { encoding: "utf8" }).trim();
    mesh = await Mesh.up({ underDeno: ["b"] });
    const { certificatePem, keyPem } = await testServerPem([ADDRESS.c]);
    for (const [name, text] of Object.entries({
      "ca.pem": certificatePem,
      "key.pem": keyPem,
      secret: SECRET,
    }))
      writeFileSync(file(name), text, { mode: 0o600 });
    cpSync(installed, file("keycloak"), { recursive: true });
    mkdirSync(file("keycloak/data/import"));
    writeFileSync(file("keycloak/data/import/shop-realm.json"), JSON.stringify(REALM));
    const options = `start --import-realm --optimized --cache=local --hostname=${KEYCLOAK} --https-certificate-file=${file("ca.pem")} --https-certificate-key-file=${file("key.pem")}`;
    mesh.hosts.spawn("c", [file("keycloak/bin/kc.sh"), ...options.split(" ")], {
      uid: 0,
      env: { JAVA_OPTS_APPEND: "-XX:TieredStopAtLevel=1" },
      log: "keycloak",
    });
    mesh.hosts.spawn("b", ["node", "-e", APP], { uid: UID.versionOne, log: "app" });
    for (const host of ["a", "b"]) {
      await mesh.meshctl("host", "grant", "add", host, "default/edge");
      await writeCredential(
        `${mesh.stateOf(`agent-${host}`)}/credentials`,
        "sites",
        await testCa(),
        ["wiki.example.com"],
      );
    }
    await mesh.meshctl(
      "resource",
      "secret",
      "create",
      "wiki",
      `--client-secret=${file("secret")}`,
      `--ca=${file("ca.pem")}`,
    );
    await eventually(
      "Keycloak starts",
      async () => (await curl("a", ISSUER)).includes("public_key"),
      180_000,
    );
    await mesh.apply(RESOURCES + policy("client_secret_basic", "5m"));
  }, 400_000);
afterAll(() => mesh?.down());

timed(can, "with Keycloak", () => {
  test("a client that allows only client_secret_basic admits staff with a verified address", async () => {
    const form = [
      "-dgrant_type=refresh_token&client_id=client_secret_basic",
      "--data-urlencode",
      `client_secret=${SECRET}`,
    ];
    expect(await curl("a", ...form, `${ISSUER}/protocol/openid-connect/token`)).toContain(
      "_client",
    );
    for (const host of ["a", "b"] as const)
      expect((await logIn("ann", host)).page).toBe("ann@example.com");
    expect((await logIn("eve")).page).toContain("your email address is not verified");
    expect(await statuses("a", (await logIn("guest")).cookie)).toBe("403");
  });

  test("port 80 accepts no session, whatever scheme the client claims", async () => {
    const { cookie } = await logIn("ann");
    for (const header of ["-Hx-forwarded-proto:https", "-Hx-ironmesh-scheme:https"])
      expect(await statuses("a", cookie, "http://wiki.example.com", header)).toBe("401");
  });

  test("a copied cookie is dead after the logout, an upgrade, and a restart without the server", async () => {
    const [{ cookie, browse }, other] = [await logIn("ann"), await logIn("ann")];
    const both = async (host: "a" | "b") =>
      `${await statuses(host, cookie)} ${await statuses(host, other.cookie)}`;
    expect([await both("a"), await both("b")]).toEqual(["200 200", "200 200"]);
    expect(await browse(`${WIKI}/oauth2/logout`)).toContain("You are logged out");
    expect(await both("a")).toBe("401 200");
    await eventually("the logout reaches b", async () => (await both("b")) === "401 200");
    expect(await browse(WIKI)).toContain('name="password"');
    expect((await mesh.upgrade("a")).code).toBe(0);
    expect(await both("a")).toBe("401 200");
    await mesh.kill("server");
    await mesh.kill("b");
    mesh.startAgent("b");
    await mesh.untilServing("b");
    expect(await both("b")).toBe("401 200");
    mesh.startServer();
    await eventually(
      "the server is back",
      async () => (await mesh.operate("get", "oidc")).code === 0,
    );
  });

  test("an operator logs in by client_secret_basic, and only with a verified address", async () => {
    const options = `--issuer ${ISSUER} --client-id client_secret_basic --client-secret-file ${file("secret")} --ca-file ${file("ca.pem")}`;
    await mesh.meshctl("auth", "oidc", "set", ...options.split(" "));
    const post = async (step: string, body: object) =>
      JSON.parse(
        await curl(
          "a",
          `-Horigin:${SERVER}`,
          "--json",
          JSON.stringify(body),
          `${SERVER}/dashboard/oidc/${step}`,
        ),
      );
    const results: unknown[] = [];
    for (const name of ["ann", "eve"]) {
      await mesh.meshctl("auth", "oidc", "bind", `email:${name}@example.com`, "read");
      const { handle, url } = await post("start", {});
      results.push(
        await post("finish", { handle, redirectUrl: (await logIn(name, "a", url)).url }),
      );
    }
    expect(results).toMatchObject([
      { operator: "oidc:ann@example.com" },
      { error: { code: "no_role" } },
    ]);
  });

  test("a wrong client secret shows in status and ends no session, but a disabled user's ends", async () => {
    await mesh.apply(policy("client_secret_post", "2s"));
    await eventually("a has the new client", async () =>
      (await curl("a", "-i", "-Haccept:text/html", WIKI)).includes("client_secret_post"),
    );
    const { cookie } = await logIn("bob");
    const seen = new Set<string>();
    for (const secret of ["another", SECRET]) {
      await update("/shop/clients/client_secret_post", { secret });
      await eventually(
        "the status follows",
        async () => {
          seen.add(await statuses("a", cookie));
          const { stdout, stderr } = await mesh.operate("status");
          return /users cannot log in: \w+_client/.test(stdout + stderr) === (secret !== SECRET);
        },
        60_000,
      );
    }
    expect([...seen]).toEqual(["200"]);
    await update("/shop/users/bob", { enabled: false });
    await eventually("the session ends", async () => (await statuses("a", cookie)) === "401");
    expect(mesh.log("agent-a") + mesh.log("agent-b")).not.toContain("internal error");
  });

  test("a workload's port believes x-forwarded-proto from the gateway, but not from a plaintext client", async () => {
    const atApp = policy("client_secret_post", "5m")
      .replace("name: wiki", "name: app")
      .replace("istio: ingressgateway", "app: wiki");
    await mesh.apply(`${atApp}  callbackPath: /oauth2/app`);
    const direct = (cookie: string) =>
      statuses("b", cookie, "http://wiki.example.com:8300", "-Hx-forwarded-proto:https");
    await eventually("b has the policy", async () => (await direct("")) === "401");
    const { page, cookie } = await logIn("ann");
    expect([page, await statuses("a", cookie), await direct(cookie)]).toEqual([
      "ann@example.com",
      "200",
      "401",
    ]);
  });
});
