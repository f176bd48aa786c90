// Runs the examples of docs/tasks/health-checks.md on five real agents. nginx on the router is the
// machine without an agent, at three addresses. HAProxy checks it too, for comparison.
import { afterAll, beforeAll, describe, expect, test } from "bun:test";
import { appendFileSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { textOf } from "#test/docs/pages.ts";
import { UID } from "#test/e2e/support/ports.ts";
import { SITE_ADDRESS, SITE_HOSTS, type SiteHost, Sites } from "#test/e2e/support/sites.ts";
import { isSkipped, needsProgram } from "#test/support/base/skip.ts";
import { canRun, eventually } from "#test/support/hosts/hosts.ts";
import { testServerPem } from "#test/support/security/test-pki.ts";

const SUITE = "health checks";
const can =
  (await canRun(SUITE)) &&
  !isSkipped(SUITE, needsProgram("nginx")) &&
  !isSkipped(SUITE, needsProgram("haproxy"));

const [EXAMPLE = "", WITH_SELECTOR = ""] = [
  ...textOf("docs/tasks/health-checks.md").matchAll(/^```yaml\n(apiVersion.*?)^```/gms),
].map(([, content]) => content);
/** The first is in the ServiceEntry, and its host name has the others. */
const ADDRESSES = ["192.0.2.11", "192.0.2.12", "192.0.2.13"] as const;
const [LISTED, NAMED] = ADDRESSES;
const NAME = "reports-2.example.com";
const WITHIN_MS = 30_000;
/** More runs give a figure for the comparison. */
const HAPROXY_RUNS = Number(process.env["IRONMESH_HAPROXY_RUNS"] ?? 1);

let sites: Sites;
const pathOf = (file: string): string => `${sites.directory}/${file}`;

async function onRouter(script: string): Promise<void> {
  const { code, stderr } = await sites.run("r", ["sh", "-ec", script], { uid: 0 });
  if (code !== 0) throw new Error(stderr);
}

async function startNginx(): Promise<void> {
  const { certificatePem, keyPem } = await testServerPem([NAME]);
  writeFileSync(pathOf("site.pem"), `${certificatePem}\n${keyPem}`);
  const temporary = ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"]
    .map((name) => `${name}_temp_path nginx-temp;`)
    .join(" ");
  writeFileSync(
    pathOf("nginx.conf"),
    `daemon off; master_process off; pid nginx.pid; error_log stderr; events {}
    http {
      ${temporary} access_log off;
      log_format probe '$remote_addr $server_addr $http_host $ssl_server_name';
      server {
        listen 8080; listen 8443 ssl; ssl_certificate site.pem; ssl_certificate_key site.pem;
        location / { return 200 "$server_addr\\n"; }
        location /healthz {
          access_log probes.log probe if=$is_agent;
          if (-f ${sites.directory}/down-$server_addr) { return 503; }
          return 200;
        }
      }
      map $http_user_agent $is_agent { ironmesh-probe 1; default 0; }
    }`,
  );
  sites.spawn("r", ["nginx", "-p", sites.directory, "-c", "nginx.conf"], { uid: 0, log: "nginx" });
}

function setHealthy(address: string, isHealthy: boolean): void {
  if (isHealthy) rmSync(pathOf(`down-${address}`), { force: true });
  else writeFileSync(pathOf(`down-${address}`), "");
}

/** The addresses that serve 40 requests of a host. */
async function usedBy(host: SiteHost): Promise<string> {
  const command = ["curl", "-s", "-m", "5", "http://reports.example.com/[1-40]"];
  const { stdout } = await sites.run(host, command, { uid: UID.client });
  return [...new Set(stdout.trim().split("\n"))].sort().join(" ");
}

async function untilUsed(hosts: readonly SiteHost[], addresses: readonly string[]): Promise<void> {
  const expected = addresses.join(" ");
  for (const host of hosts)
    await eventually(
      `${host} uses ${expected}`,
      async () => (await usedBy(host)) === expected,
      WITHIN_MS,
    );
}
const without = (address: string): string[] => ADDRESSES.filter((one) => one !== address);

/** The next probes that nginx logs, each as its fields. */
async function nextProbes(count: number): Promise<string[][]> {
  const lines = () => readFileSync(pathOf("probes.log"), "utf8").split("\n").slice(0, -1);
  const before = lines().length;
  await eventually("nginx is probed", () => lines().length >= before + count, WITHIN_MS);
  return lines()
    .slice(before, before + count)
    .map((line) => line.split(" "));
}

async function currentProbers(): Promise<SiteHost[]> {
  const sources = (await nextProbes(27)).map(([source]) => source);
  return SITE_HOSTS.filter((host) => sources.includes(SITE_ADDRESS[host]));
}

if (can)
  describe("a HealthCheck", () => {
    let probers: SiteHost[];

    beforeAll(async () => {
      const accounts = Object.fromEntries(SITE_HOSTS.map((host) => [host, "default/client"]));
      const client = `{ apiVersion: ironmesh.dev/v1, kind: Workload, metadata: { name: client },
        spec: { hosts: [${SITE_HOSTS}], serviceAccount: client, process: { uid: ${UID.client} } } }`;
      sites = await Sites.up(client, accounts as Record<SiteHost, string>);
      await onRouter(`iptables -P FORWARD ACCEPT; iptables -F INPUT
        for address in ${ADDRESSES.join(" ")}; do ip addr add $address/32 dev lo; done`);
      const records = ADDRESSES.slice(1).map((address) => `${address} ${NAME}\n`);
      for (const host of SITE_HOSTS) appendFileSync(sites.hostsFileOf(host), records.join(""));
      await startNginx();
      if (process.env["IRONMESH_DENO"] !== undefined)
        for (const host of ["a", "g1", "b1"] as const) await sites.restartUnderDeno(host);
      await sites.apply(EXAMPLE);
      await untilUsed(SITE_HOSTS, ADDRESSES);
    }, 240_000);
    afterAll(() => sites?.down());

    test("three of five hosts probe each address, with a name as the Host header", async () => {
      await eventually(
        "three hosts probe",
        async () => (await currentProbers()).length === 3,
        WITHIN_MS,
      );
      probers = await currentProbers();
      const seen = new Set((await nextProbes(45)).map((fields) => fields.join(" ")));
      const expected = probers.flatMap((host) =>
        ADDRESSES.map(
          (one) => `${SITE_ADDRESS[host]} ${one} ${one === LISTED ? one : NAME}:8080 -`,
        ),
      );
      expect(seen).toEqual(new Set(expected));
    });

    test("all hosts skip one failing address of a name, and operators see why", async () => {
      setHealthy(NAMED, false);
      await untilUsed(SITE_HOSTS, without(NAMED));
      expect(await sites.endpointsAt("a")).toContain(
        `${NAMED}:8080 fails HealthCheck default/reports`,
      );
      expect(sites.log(probers[0] ?? "")).toMatch(/endpoint fails this host's probe.*status 503/);
      await eventually("the mesh's status has the reason", async () =>
        (await sites.meshctl("status", "-o", "json")).includes(
          `fails for ${NAMED}:8080 (status 503)`,
        ),
      );
      setHealthy(NAMED, true);
      await untilUsed(SITE_HOSTS, ADDRESSES);
    });

    test("a prober that a firewall cuts off removes the endpoint for no host", async () => {
      const [cut = "a"] = probers;
      const rule = `INPUT -s ${SITE_ADDRESS[cut]} -d ${LISTED} -j DROP`;
      await onRouter(`iptables -A ${rule}`);
      await eventually(
        "its probe fails",
        () => sites.log(cut).includes("no response within"),
        WITHIN_MS,
      );
      await nextProbes(24);
      await onRouter(`iptables -D ${rule}`);
      for (const host of SITE_HOSTS)
        expect(sites.log(host)).not.toMatch(/fails its health check.*192\.0\.2\.11/);
    });

    test(
      "HAProxy removes and restores the same endpoint",
      async () => {
        const servers = ADDRESSES.map(
          (one, at) => `server s${at} ${one}:8080 check inter 1s fall 3 rise 2`,
        );
        writeFileSync(
          pathOf("haproxy.cfg"),
          `global\nlog stdout format raw daemon\nlisten reports\nlog global\nmode http\nbind 127.0.0.1:8000
        timeout connect 1s\ntimeout client 5s\ntimeout server 5s\noption httpchk GET /healthz\n${servers.join("\n")}\n`,
        );
        sites.spawn("r", ["haproxy", "-f", pathOf("haproxy.cfg")], { uid: 0, log: "haproxy" });
        await nextProbes(27);
        const client = SITE_HOSTS.find((host) => !probers.includes(host)) ?? "a";
        /** The milliseconds until the log gains that text. */
        const timeOf = async (log: string, text: string): Promise<number> => {
          const [before, startMs] = [sites.log(log).length, performance.now()];
          while (!sites.log(log).includes(text, before)) await Bun.sleep(10);
          return Math.round(performance.now() - startMs);
        };
        for (let run = 0; run < HAPROXY_RUNS; run++)
          for (const [isHealthy, ours, theirs] of [
            [false, "endpoint fails its health check", "s0 is DOWN"],
            [true, "endpoint no longer fails", "s0 is UP"],
          ] as const) {
            await Bun.sleep(1_000 + Math.random() * 1_000);
            setHealthy(LISTED, isHealthy);
            const [mesh, haproxy] = await Promise.all([
              timeOf(client, ours),
              timeOf("haproxy", theirs),
            ]);
            console.log(
              `${isHealthy ? "restored" : "removed"} after ${mesh} ms, HAProxy ${haproxy} ms`,
            );
            expect(await usedBy(client)).toBe((isHealthy ? ADDRESSES : without(LISTED)).join(" "));
          }
      },
      60_000 * HAPROXY_RUNS,
    );

    test("an HTTPS probe sends the name as its SNI", async () => {
      await sites.apply(EXAMPLE.replace("port: 80, path", "port: 8443, scheme: HTTPS, path"));
      await nextProbes(9);
      const seen = (await nextProbes(27)).filter(([, address]) => address === NAMED);
      expect(new Set(seen.map(([, , ...names]) => names.join(" ")))).toEqual(
        new Set([`${NAME}:8443 ${NAME}`]),
      );
    });

    test("closeConnectionsWhenUnready resets a connection, also after an upgrade", async () => {
      const closing = EXAMPLE.replace("protocol: HTTP", "protocol: TCP");
      await sites.apply(`${closing}  closeConnectionsWhenUnready: true\n`);
      const script = `const s = net.connect(80, "reports.example.com").on("error", (e) => console.log(e.code));
        s.on("data", (text) => console.log(/\\n([\\d.]+)\\n/.exec(text)?.[1]));
        setInterval(() => s.write("GET / HTTP/1.1\\r\\nhost: a\\r\\n\\r\\n"), 200).unref()`;
      sites.spawn("b2", ["node", "-e", script], { uid: UID.client, log: "session" });
      const address = await eventually(
        "it is served",
        () => /^192.*/m.exec(sites.log("session"))?.[0],
      );
      await sites.upgrade("b2");
      await nextProbes(27);
      expect(sites.log("session")).not.toContain("ECONNRESET");
      setHealthy(address, false);
      await eventually("it is reset", () => sites.log("session").includes("ECONNRESET"), WITHIN_MS);
      setHealthy(address, true);
    });

    test("a selector that matches too few hosts gets a warning", async () => {
      writeFileSync(pathOf("selector.yaml"), WITH_SELECTOR);
      const output = await sites.meshctl(
        "apply",
        "-f",
        pathOf("selector.yaml"),
        "--now",
        "--yes",
        "-o",
        "json",
      );
      expect(output).toContain("matches 0 of the joined hosts");
      await sites.apply(EXAMPLE);
      await eventually(
        "the same hosts probe",
        async () => `${await currentProbers()}` === `${probers}`,
        WITHIN_MS,
      );
    });

    test("without a config server, checks survive an upgrade and the loss of two probers", async () => {
      await sites.kill("server");
      setHealthy(LISTED, false);
      await untilUsed(SITE_HOSTS, without(LISTED));
      const living = SITE_HOSTS.filter((host) => !probers.slice(0, 2).includes(host));
      const upgraded = living.find((host) => host === "g2" || host === "b2");
      if (upgraded !== undefined) await sites.upgrade(upgraded);
      for (const host of probers.slice(0, 2)) await sites.cable(host, "out");
      await eventually(
        "the standbys probe",
        async () => {
          for (const host of living) expect(await usedBy(host)).toBe(without(LISTED).join(" "));
          return `${await currentProbers()}` === `${living}`;
        },
        WITHIN_MS,
      );
      setHealthy(LISTED, true);
      setHealthy(NAMED, false);
      await untilUsed(living, without(NAMED));
    }, 120_000);
  });
