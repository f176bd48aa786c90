// Follows docs/tasks/jobs-and-monitoring.md with the real cron, systemd, monitoring plug-ins and
// blackbox exporter. Machine a runs the jobs, b the app, and c the probers, without an agent.
import { afterAll, beforeAll, describe, expect, setDefaultTimeout, test } from "bun:test";
import { snippetOf } from "#test/docs/pages.ts";
import { ADDRESS } from "#test/support/hosts/hosts.ts";
import { canBoot, type Machine } from "./support/machine.ts";
import { PackagedMesh, STRICT, untilOutput } from "./support/packaged-mesh.ts";
import { runScript } from "./support/pages.ts";

setDefaultTimeout(600_000);
const isHere = canBoot("jobs and monitoring", ["rpmbuild"]);
const code = (words: string): string =>
  snippetOf("docs/tasks/jobs-and-monitoring.md", words)
    .replaceAll("vm1", "a")
    .replaceAll("10.0.0.2", ADDRESS.b)
    .replaceAll("10.0.0.9", ADDRESS.c);
const WEB = `${STRICT}
---
apiVersion: ironmesh.dev/v1
kind: Workload
metadata: { name: web, labels: { app: web } }
spec:
  hosts: [b]
  serviceAccount: web
  process: { user: web }
  services: [{ name: web, ports: [{ port: 8080, protocol: HTTP }] }]`;
/** Responds with the client's identity. */
const APP = `from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
class Handler(BaseHTTPRequestHandler):
    def do_GET(self):
        self.send_response(200)
        self.end_headers()
        self.wfile.write(self.headers.get("x-forwarded-client-cert", "plaintext").encode())
ThreadingHTTPServer(("", 8080), Handler).serve_forever()
`;
const CURL = "curl -s -m 5 -o /dev/null -w %{http_code}";
const mesh = new PackagedMesh();

/** Whether check_http, check_tcp and the blackbox exporter pass. */
const checks = (): Promise<boolean[]> =>
  Promise.all(
    code("check_http")
      .trim()
      .split("\n")
      .map(async (line) => (await mesh.c.exec("bash", "-c", line)).code === 0),
  );
const expectIdentity = (machine: Machine, file: string, account: string) =>
  untilOutput(machine, `cat ${file}`, new RegExp(`URI=spiffe://.*/sa/${account}$`), 150_000);

describe.skipIf(!isHere)("docs/tasks/jobs-and-monitoring.md", () => {
  beforeAll(async () => {
    await mesh.up([], ["web"]);
    mesh.b.write("opt/app.py", APP);
    await mesh.b.sh("useradd -r web; systemd-run -q -u web --uid web python3 /opt/app.py");
    await mesh.c.sh("systemctl start prometheus-blackbox-exporter");
    await mesh.apply(WEB);
  });
  afterAll(() => mesh.down());

  test("an undeclared job has its host's identity, which the jobs' policy then denies", async () => {
    const { a, c } = mesh;
    await untilOutput(a, "curl -s http://web:8080/report", /sa\/host\.a$/);
    await a.sh("useradd -r report; install -d -o report /var/lib/report");
    await runScript(a, code("slices.target"));
    c.write("root/jobs.yaml", code("name: web-jobs"));
    // The call above is on record, so the policy needs a confirmation.
    await runScript(c, code("apply -f jobs.yaml").replace("--wait", "--wait --now --yes"));
    await untilOutput(a, `${CURL} http://web:8080/report`, /^403$/);
    await untilOutput(a, `runuser -u report -- ${CURL} http://web:8080/backup`, /^403$/);
    a.write("etc/cron.d/report", code("* report curl"));
    a.write("etc/cron.d/backup", code("* root systemd-run"));
    await a.sh("systemctl start cron");
  });

  test("a timer's service has the identity of its slice", async () => {
    const { a } = mesh;
    a.write("etc/systemd/system/backup.service", code("backup.service"));
    a.write(
      "etc/systemd/system/backup.timer",
      code("backup.timer").replace("daily", "*:*:*\nAccuracySec=1s"),
    );
    await a.sh("systemctl daemon-reload; systemctl start backup.timer");
    await expectIdentity(a, "/var/backups/timer", "backup");
    await a.sh("systemctl stop backup.timer");
  });

  test("under STRICT, the HTTP checks of a machine without an agent fail", async () => {
    await untilOutput(mesh.c, `${CURL} localhost:9115`, /^200$/);
    const [http, , blackbox] = await checks();
    expect([http, blackbox]).toEqual([false, false]);
  });

  test("the prober's policy admits only its check, from its address", async () => {
    const { c } = mesh;
    c.write("root/prober.yaml", code("name: web-prober"));
    await runScript(c, code("apply -f prober.yaml"));
    expect(await checks()).toEqual([true, true, true]);
    expect(await c.sh(`${CURL} http://${ADDRESS.b}:8080/report`)).toBe("403");
    const other = "10.79.1.99";
    await c.sh(`ip address add ${other}/32 dev $(ip -o route get ${ADDRESS.b} | cut -d' ' -f3)`);
    expect(await c.sh(`${CURL} --interface ${other} http://${ADDRESS.b}:8080/health`)).toBe("403");
  });

  test("cron's jobs have the identities of their user and their slice", async () => {
    await expectIdentity(mesh.a, "/var/lib/report/last", "report");
    await expectIdentity(mesh.a, "/var/backups/cron", "backup");
  });

  test("all checks fail when the app stops", async () => {
    await mesh.b.sh("systemctl stop web");
    expect(await checks()).toEqual([false, false, false]);
  });
});
