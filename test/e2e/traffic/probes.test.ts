// Gives the same servers to HealthChecks on five real agents and to HAProxy, and compares the
// endpoints that each uses. The servers and HAProxy run on the router, which has no agent.
import { afterAll, beforeAll, describe, expect, test } from "bun:test";
import { readFileSync, writeFileSync } from "node:fs";
import { UID } from "#test/e2e/support/ports.ts";
import { SITE_ADDRESS, SITE_HOSTS, type SiteHost, Sites } from "#test/e2e/support/sites.ts";
import { isSkipped, needsProgram } from "#test/support/base/skip.ts";
import { canRun, eventually } from "#test/support/hosts/hosts.ts";
import { PeerPrograms } from "#test/support/hosts/peer-programs.ts";
import { testServerPem } from "#test/support/security/test-pki.ts";

const SUITE = "probes beside HAProxy";
const can =
  (await canRun(SUITE)) &&
  ["nginx", "haproxy", "socat"].every((name) => !isSkipped(SUITE, needsProgram(name)));

const [GOOD, BAD, CONTROL] = ["192.0.2.21", "192.0.2.22", "192.0.2.23"] as const;
const WITHIN_MS = 60_000;
let sites: Sites;
let haproxyPort = 9_000;
const pathOf = (file: string): string => `${sites.directory}/${file}`;

async function onRouter(script: string, env = {}): Promise<string> {
  const { code, stdout, stderr } = await sites.run("r", ["sh", "-ec", script], { uid: 0, env });
  if (code !== 0) throw new Error(stderr);
  return stdout;
}

async function startServers(): Promise<void> {
  const { certificatePem, keyPem } = await testServerPem(["tls.example.com"]);
  writeFileSync(pathOf("site.pem"), `${certificatePem}\n${keyPem}`, { mode: 0o644 });
  const temporary = ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"]
    .map((name) => `${name}_temp_path nginx-temp;`)
    .join(" ");
  const ifBad = (action: string): string => `if ($server_addr = ${BAD}) { ${action}; }`;
  const locations = `location / { return 200 "$server_addr\\n"; }
    location = /health { return 301 /health/; }
    location = /health/ { ${ifBad("return 503")} return 200; }
    location = /moved { ${ifBad("return 302 /")} return 200; }`;
  writeFileSync(
    pathOf("nginx.conf"),
    `daemon off; master_process off; pid nginx.pid; error_log stderr; events {}
    http {
      ${temporary} access_log off;
      server { listen 8080; listen 8081 proxy_protocol; ${locations} }
      server {
        listen 8443 ssl proxy_protocol; ssl_certificate site.pem; ssl_certificate_key site.pem;
        ssl_client_certificate site.pem; ssl_verify_client on; ${locations}
      }
    }`,
  );
  sites.spawn("r", ["nginx", "-p", sites.directory, "-c", "nginx.conf"], { uid: 0, log: "nginx" });
  // As under xinetd, the script has the socket itself. Its head ends with a bare line feed.
  for (const [address, status] of [
    [GOOD, "200 OK"],
    [BAD, "503 Service Unavailable"],
  ]) {
    writeFileSync(
      pathOf(`${address}.sh`),
      `sed -n '/^\\r$/q'; echo -e "HTTP/1.1 ${status}\\r\\n"\n`,
    );
    const listen = `TCP-LISTEN:9200,bind=${address},fork,reuseaddr`;
    const script = `EXEC:bash ${pathOf(`${address}.sh`)},nofork`;
    sites.spawn("r", ["socat", listen, script], { uid: 0, log: "xinetd" });
  }
}

interface Case {
  readonly name: string;
  readonly port: number;
  readonly probe: string;
  readonly protocol?: string;
  readonly endpoints?: readonly string[];
  readonly policy?: () => string;
}

function documentsOf({ name, port, probe, protocol = "HTTP", endpoints, policy }: Case): string {
  const host = `${name}.example.com`;
  const listed = endpoints ?? [`{ address: ${GOOD} }`, `{ address: ${BAD} }`];
  const document = (group: string, kind: string, spec: string): string =>
    `---\n{ apiVersion: ${group}/v1, kind: ${kind}, metadata: { name: ${name} }, spec: { ${spec} } }\n`;
  const ports = `[{ number: 80, name: main, protocol: ${protocol}, targetPort: ${port} }]`;
  const istio = "networking.istio.io";
  return [
    document(
      istio,
      "ServiceEntry",
      `hosts: [${host}], ports: ${ports}, resolution: STATIC, endpoints: [${listed}]`,
    ),
    policy
      ? document(istio, "DestinationRule", `host: ${host}, trafficPolicy: { ${policy()} }`)
      : "",
    document(
      "ironmesh.dev",
      "HealthCheck",
      `serviceEntry: ${name}, failTrafficOnPanic: true, probe: { ${probe}, periodSeconds: 1, timeoutSeconds: 5 }`,
    ),
  ].join("");
}

/** Starts an HAProxy with these lines, and returns its URL. */
function startHaproxy(lines: readonly string[]): string {
  const port = ++haproxyPort;
  const timeouts = ["connect", "client", "server"].map((name) => `timeout ${name} 5s`);
  const config = ["listen site", `bind 127.0.0.1:${port}`, ...timeouts, ...lines, ""];
  writeFileSync(pathOf(`${port}.cfg`), config.join("\n"));
  sites.spawn("r", ["haproxy", "-f", pathOf(`${port}.cfg`)], { uid: 0, log: "haproxy" });
  return `http://127.0.0.1:${port}`;
}

/** The responses to 20 requests, each on its own connection. */
async function responsesOf(host: SiteHost | "r", url: string): Promise<string[]> {
  const command = ["curl", "-s", "-m", "5", "-H", "connection: close", `${url}/[1-20]`];
  const { stdout } = await sites.run(host, command, { uid: UID.client });
  return stdout.trim().split("\n");
}

/** Waits until HAProxy and all hosts send 20 of 20 requests to that address. */
async function untilAllUse(address: string, name: string, haproxy: string): Promise<void> {
  for (const host of ["r", ...SITE_HOSTS] as const) {
    const url = host === "r" ? haproxy : `http://${name}.example.com`;
    const usesIt = async (): Promise<boolean> =>
      `${await responsesOf(host, url)}` === `${Array(20).fill(address)}`;
    await eventually(`${host} uses only ${address} for ${name}`, usesIt, WITHIN_MS);
  }
}

const untilReason = (text: string) =>
  eventually(
    `the mesh's status has ${text}`,
    async () => (await sites.meshctl("status", "-o", "json")).includes(text),
    WITHIN_MS,
  );

const HEALTH = "httpGet: { port: 80, path: /health/ }";
const CASES: (Case & { check: string[]; server?: () => string; reason: string })[] = [
  {
    // HAProxy follows no redirect, so it gets the target's path.
    name: "redirect",
    port: 8080,
    probe: "httpGet: { port: 80, path: /health }",
    check: ["option httpchk GET /health/"],
    reason: "8080 (status 503 after a redirect)",
  },
  {
    name: "status",
    port: 8080,
    probe: "httpGet: { port: 80, path: /moved, expectedStatuses: [200] }",
    check: ["option httpchk GET /moved", "http-check expect status 200"],
    reason: "8080 (status 302)",
  },
  {
    name: "xinetd",
    port: 8080,
    probe: "httpGet: { port: 9200 }",
    check: ["option httpchk"],
    server: () => "port 9200",
    reason: "9200 (status 503)",
  },
  {
    name: "proxy",
    port: 8081,
    probe: HEALTH,
    policy: () => "proxyProtocol: { version: V1 }",
    check: ["option httpchk GET /health/"],
    server: () => "send-proxy",
    reason: "8081 (status 503)",
  },
  {
    name: "tls",
    port: 8443,
    probe: HEALTH,
    policy: () => {
      const pem = pathOf("site.pem");
      const files = `caCertificates: ${pem}, clientCertificate: ${pem}, privateKey: ${pem}`;
      return `proxyProtocol: { version: V2 }, tls: { mode: MUTUAL, ${files} }`;
    },
    check: ["option httpchk GET /health/"],
    server: () => `send-proxy-v2 ssl ca-file ${pathOf("site.pem")} crt ${pathOf("site.pem")}`,
    reason: "8443 (status 503)",
  },
];

if (can)
  describe("a HealthCheck beside HAProxy", () => {
    beforeAll(async () => {
      const accounts = Object.fromEntries(SITE_HOSTS.map((host) => [host, "default/client"]));
      const client = `{ apiVersion: ironmesh.dev/v1, kind: Workload, metadata: { name: client },
        spec: { hosts: [${SITE_HOSTS}], serviceAccount: client, process: { uid: ${UID.client} } } }`;
      sites = await Sites.up(client, accounts as Record<SiteHost, string>);
      await onRouter(`iptables -P FORWARD ACCEPT; iptables -F INPUT
        for address in ${GOOD} ${BAD} ${CONTROL}; do ip addr add $address/32 dev lo; done`);
      await startServers();
      if (process.env["IRONMESH_DENO"] !== undefined)
        for (const host of ["a", "g1", "b1"] as const) await sites.restartUnderDeno(host);
    }, 240_000);
    afterAll(() => sites?.down());

    test.each(CASES)("uses the same endpoint, and reports why: $name", async (one) => {
      const { name, port, check, server, reason } = one;
      const servers = [GOOD, BAD].map(
        (address, at) => `server s${at} ${address}:${port} check inter 1s ${server?.() ?? ""}`,
      );
      const haproxy = startHaproxy([...check, ...servers]);
      await sites.apply(documentsOf(one));
      await untilAllUse(GOOD, name, haproxy);
      await untilReason(`HealthCheck default/${name} fails for ${BAD}:${reason}`);
    });

    test("uses a backup only while no other endpoint passes", async () => {
      for (const [regular, backup] of [
        [GOOD, CONTROL],
        [BAD, GOOD],
      ] as const) {
        const endpoints = [
          `{ address: ${backup}, labels: { ironmesh.dev/backup: "true" } }`,
          `{ address: ${regular} }`,
        ];
        const haproxy = startHaproxy([
          "option httpchk GET /health/",
          `server s0 ${backup}:8080 check backup`,
          `server s1 ${regular}:8080 check`,
        ]);
        await sites.apply(documentsOf({ name: "backup", port: 8080, probe: HEALTH, endpoints }));
        await untilAllUse(GOOD, "backup", haproxy);
      }
    });

    test("sends no connection to a replica that joins, and loses none when the check is added", async () => {
      const role = { name: "role", port: 8080, protocol: "TCP", probe: HEALTH };
      const primary = documentsOf({ ...role, endpoints: [`{ address: ${GOOD} }`] });
      await sites.apply(primary.slice(0, primary.lastIndexOf("---")));
      const haproxy = startHaproxy(["option httpchk GET /health/", `server s0 ${GOOD}:8080 check`]);
      await untilAllUse(GOOD, "role", haproxy);
      let isDone = false;
      const calls = SITE_HOSTS.map(async (host) => {
        const responses: string[] = [];
        while (!isDone) {
          const some = await responsesOf(host, "http://role.example.com");
          responses.push(...some, ...Array(Math.max(0, 20 - some.length)).fill("lost"));
        }
        return responses;
      });
      try {
        await sites.apply(primary);
        for (const host of SITE_HOSTS)
          await eventually(
            `${host} has the first results`,
            () =>
              readFileSync(pathOf(`${host}/health-checks.json`), "utf8").includes(
                "passing:default/role",
              ),
            WITHIN_MS,
          );
        await sites.apply(documentsOf(role));
        await untilReason(`HealthCheck default/role fails for ${BAD}:8080`);
      } finally {
        isDone = true;
      }
      expect(new Set((await Promise.all(calls)).flat())).toEqual(new Set([GOOD]));
    });

    test("leaves MariaDB's max_connect_errors unused with tcpSocket", async () => {
      const { env, root } = await PeerPrograms.unpack(sites, undefined, /^(?:mariadb|lib)/);
      const clients = [GOOD, CONTROL, ...Object.values(SITE_ADDRESS)];
      // MariaDB counts errors only for an address whose name it has looked up.
      writeFileSync(pathOf("hosts"), clients.map((one, at) => `${one} client${at}\n`).join(""));
      writeFileSync(pathOf("init.sql"), "create user shop;\n");
      const options = `--no-defaults --basedir=${root}/usr --datadir=${pathOf("db")} --innodb-log-file-size=4M`;
      const server = `mount --bind ${pathOf("hosts")} /etc/hosts
        mariadb-install-db ${options} --force --auth-root-authentication-method=normal --skip-test-db
        exec mariadbd ${options} --user=root --socket=${pathOf("db.sock")} --bind-address=${GOOD} \
          --init-file=${pathOf("init.sql")} --max-connect-errors=10`;
      sites.spawn("r", ["unshare", "-m", "sh", "-ec", server], { uid: 0, env, log: "mariadb" });
      const isUp = (): boolean => sites.log("mariadb").includes("ready for connections");
      await eventually("MariaDB is up", isUp, 2 * WITHIN_MS);
      // A counter of SYNs for each source shows that the probes have run.
      for (const source of clients)
        await onRouter(`iptables -A INPUT -s ${source} -p tcp --syn --dport 3306`);
      const haproxy = startHaproxy([`server s0 ${GOOD}:3306 check inter 1s`]);
      const endpoints = [`{ address: ${GOOD} }`];
      const probe = "tcpSocket: { port: 80 }";
      await sites.apply(documentsOf({ name: "db", port: 3306, protocol: "TCP", probe, endpoints }));
      const hasProbes = async (): Promise<boolean> => {
        const lines = (await onRouter("iptables -nvxL INPUT")).split("\n");
        return lines.filter((line) => Number.parseInt(line, 10) > 12).length >= 4;
      };
      await eventually("HAProxy and three hosts have probed 13 times", hasProbes, WITHIN_MS);
      const query = async (host: SiteHost | "r", to: string, sql: string): Promise<string> => {
        const command = ["sh", "-c", `mariadb --no-defaults -N -u shop ${to} -e "${sql}" 2>&1`];
        return (await sites.run(host, command, { uid: UID.client, env })).stdout;
      };
      const aborted = "show global status like 'Aborted_connects'";
      const viaHaproxy = `-h 127.0.0.1 -P ${new URL(haproxy).port}`;
      expect(await query("r", viaHaproxy, aborted)).toBe("Aborted_connects\t0\n");
      for (const host of SITE_HOSTS)
        expect(await query(host, "-h db.example.com -P 80", "select 1")).toBe("1\n");
      const connect = `socat -T 0.3 -u TCP:${GOOD}:3306,bind=${CONTROL} -`;
      expect(await onRouter(`for _ in $(seq 12); do ${connect}; done`)).toContain("is blocked");
    }, 300_000);
  });
