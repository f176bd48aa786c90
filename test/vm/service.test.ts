// Tests the agent as a systemd service on booted machines: installation by one command, kills,
// hangs, reboots, power cuts and removal. Machine c runs the config server, a an app, and b its
// clients. The services on b and c run under Deno.
import { afterAll, beforeAll, expect, setDefaultTimeout, test } from "bun:test";
import type { Finding } from "#cli/host/finding.ts";
import { DENO_SCRIPT } from "#test/support/base/deno-script.ts";
import { eventually, Hosts } from "#test/support/hosts/hosts.ts";
import { type Calls, callsOf } from "./support/calls.ts";
import { filesOf } from "./support/files.ts";
import { canBoot, Machine, prioritizeMachines } from "./support/machine.ts";
import {
  installServer,
  joinToken,
  operator,
  REVIEWS_AND_CALLER,
  RUNTIME,
  shareDeno,
  shareRuntime,
  slowNetwork,
  untilSettled,
} from "./support/mesh.ts";

setDefaultTimeout(900_000); // the first hook may build the base image
const isHere = canBoot("the agent as a service");

const RESOURCES = `${REVIEWS_AND_CALLER}---
apiVersion: ironmesh.dev/v1
kind: Workload
metadata: { name: batch, namespace: default }
spec:
  hosts: [b]
  serviceAccount: batch
  process: { slice: batch.slice }
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: { name: callers, namespace: default }
spec:
  action: ALLOW
  rules:
    - from: [{ source: { principals: ["mesh.local/ns/default/sa/productpage", "mesh.local/ns/default/sa/batch"] } }]
`;
/** Responds with the client's identity. The response to /endless never ends. */
const APP = `async function* endless() { for (;;) { yield "."; await Bun.sleep(200); } }
Bun.serve({ port: 9080, fetch: (r) => r.url.endsWith("/endless") ? new Response(endless) : new Response(/URI=([^;]*)/.exec(r.headers.get("x-forwarded-client-cert") ?? "")?.[1] ?? "nobody") });\n`;
const unit = (command: string, rest: string): string =>
  `[Unit]\nStartLimitIntervalSec=0\n[Service]\nExecStart=${command}\n${rest}\n[Install]\nWantedBy=multi-user.target\n`;
/** A client that makes one request and exits. Its unit writes the response to a file. */
const CALL = "/usr/bin/curl -sS -m 20 http://reviews:9080/";

let hosts: Hosts;
let a: Machine;
let b: Machine;
let c: Machine;
const before = new Map<Machine, readonly string[]>();

beforeAll(async () => {
  if (!isHere) return;
  hosts = await Hosts.up();
  [a, b, c] = (await Promise.all(
    (["a", "b", "c"] as const).map((name) => Machine.boot(name, hosts.namespaceOf(name))),
  )) as [Machine, Machine, Machine];
  await installServer(c, shareDeno(c));
  shareDeno(b);
  for (const machine of [a, b]) shareRuntime(machine);
  a.write("srv/app.js", APP);
  a.write("etc/systemd/system/reviews.service", unit(`${RUNTIME} /srv/app.js`, "User=reviews"));
  await a.sh("useradd -r reviews; systemctl enable -q --now reviews");
  const once = (rest: string): string =>
    unit(CALL, `Type=oneshot\nStandardOutput=truncate:/srv/%p.out\nStandardError=inherit\n${rest}`);
  b.write("etc/systemd/system/caller.service", once("User=productpage"));
  b.write("etc/systemd/system/batch-job.service", once("Slice=batch.slice\nDynamicUser=yes"));
  b.write("etc/systemd/system/batch.slice", "[Install]\nWantedBy=slices.target\n");
  await b.sh("useradd -r productpage; systemctl enable -q --now batch.slice");
  for (const machine of [a, b]) {
    await slowNetwork(machine);
  }
  for (const machine of [a, b]) before.set(machine, await filesOf(machine));
  prioritizeMachines(); // an agent must restart within the 4 s of DNS capture
});
afterAll(async () => {
  if (hosts === undefined) return;
  for (const machine of [a, b, c]) await machine?.remove();
  await hosts.down();
});

/** Restarts a one-shot client unit and returns the response that it got. */
const callBy = (service: string): Promise<string> =>
  b.sh(`systemctl restart ${service} || true; cat /srv/${service}.out`);

async function untilServing(machine: Machine): Promise<void> {
  await eventually(
    `the agent of ${machine.name} serves`,
    async () => {
      const { code } = await machine.exec("curl", "-sf", "http://127.0.0.1:15020/healthz/ready");
      return code === 0;
    },
    30_000,
  );
}

test.skipIf(!isHere)("join turns a clean machine into a serving member", async () => {
  await operator(
    c,
    `cat > /root/resources.yaml <<'EOF'\n${RESOURCES}\nEOF\nmeshctl apply -f /root/resources.yaml`,
  );
  for (const [machine, accounts] of [
    [a, ["reviews"]],
    [b, ["productpage", "batch"]],
  ] as const) {
    const token = await joinToken(c, machine.name, accounts);
    shareRuntime(machine, "root/meshctl", machine === b ? DENO_SCRIPT : "dist/meshctl");
    const from = performance.now();
    const output = await machine.sh(`echo ${token} | /root/meshctl join - 2>&1`);
    const tookMs = performance.now() - from;
    console.log(
      `join on ${machine.name}, from a clean machine to serving: ${(tookMs / 1_000).toFixed(1)} s: ${output.split("\n").at(-1)}`,
    );
    expect(output).toMatch(/^this host was checked: \d+ ok, \d+ warnings?, 0 errors$/m);
    await machine.sh("rm /root/meshctl");
  }
});

test.skipIf(!isHere)(
  "check finds nothing wrong on a member, and reports a missing slice until it is back",
  async () => {
    const check = async (machine: Machine): Promise<readonly Finding[]> => {
      const { stdout } = await machine.exec("meshctl", "check", "-o", "json");
      return (JSON.parse(stdout) as { readonly findings: readonly Finding[] }).findings;
    };
    const problems = async (machine: Machine): Promise<readonly string[]> =>
      (await check(machine))
        // Ignores findings that depend on the test machine: its limits on open files and locked
        // memory, and its read-only clock.
        .filter(
          ({ level, group, check: name }) =>
            level !== "ok" && group !== "host" && name !== "daemon",
        )
        .filter(({ level, message }) => level !== "warning" || !message.startsWith("cannot lock"))
        .map(({ group, check: name, message: found }) => `${group}/${name}: ${found}`);
    for (const machine of [a, b]) {
      expect(await problems(machine)).toEqual([]);
      const texts = (await check(machine)).map(({ message: found }) => found);
      expect(texts).toContain("ironmesh-agent.service is active and enabled");
    }
    await b.sh("systemctl stop batch.slice");
    await eventually("the missing slice is reported", async () =>
      (await problems(b)).some((text) => text.includes("this host has no slice batch.slice")),
    );
    await eventually("the redirect matches the plan without the slice", async () => {
      const { stdout } = await b.exec("meshctl", "host", "redirect", "status");
      return stdout.includes("the rules are as planned; workload");
    });
    await b.sh("systemctl start batch.slice");
    await eventually("the slice is found again", async () => (await problems(b)).length === 0);
  },
);

test.skipIf(!isHere)("inside its sandbox the agent logs to a file and to /dev/log", async () => {
  const config = `apiVersion: ironmesh.dev/v1
kind: MeshConfig
metadata: { name: mesh, namespace: istio-system }
spec:
  defaultProviders: { accessLogging: [file, journal] }
  extensionProviders:
    - { name: file, envoyFileAccessLog: { path: /var/log/ironmesh-agent/calls.log } }
    - { name: journal, syslog: { facility: local3, logFormat: { text: "syslog %RESPONSE_CODE%" } } }`;
  await operator(
    c,
    `cat > /root/logs.yaml <<'EOF'\n${config}\nEOF\nmeshctl apply -f /root/logs.yaml --wait`,
  );
  const file = "/var/log/ironmesh-agent/calls.log";
  const journal = "journalctl -q -o cat --facility local3 _TRANSPORT=syslog";
  await eventually("the request is logged to the file and the journal", async () => {
    await callBy("caller");
    const lines = await a.sh(`cat ${file} || true; ${journal}`);
    return lines.includes('"GET / HTTP/1.1" 200') && lines.includes("syslog 200");
  });
  expect(await a.sh(`stat -c '%U:%G %a' ${file}`)).toBe("ironmesh:ironmesh 640");
  await operator(c, "meshctl delete -f /root/logs.yaml");
});

test.skipIf(!isHere)(
  "the agent runs as its own user with minimal capabilities, and each unit's systemd exposure is below 3",
  async () => {
    expect(await a.sh("stat -c '%U %a' /var/lib/ironmesh/agent")).toBe("ironmesh 700");
    expect(await a.sh("ps -o user= -p $(systemctl show -P MainPID ironmesh-agent)")).toBe(
      "ironmesh",
    );
    const capabilities = await a.sh(
      "grep CapEff /proc/$(systemctl show -P MainPID ironmesh-agent)/status",
    );
    expect(capabilities.split(/\s+/)[1]).toBe("0000000000003400"); // NET_BIND_SERVICE, NET_ADMIN, NET_RAW
    for (const [machine, service] of [
      [a, "agent"],
      [a, "redirect"],
      [c, "server"],
    ] as const) {
      const report = await machine.sh(
        `systemd-analyze security --no-pager ironmesh-${service} | tail -1`,
      );
      const exposure = Number(/exposure level for \S+: ([0-9.]+)/.exec(report)?.[1]);
      console.log(`ironmesh-${service}: exposure ${exposure}`);
      expect(exposure).toBeLessThan(3);
    }
    expect(await a.sh("systemctl status ironmesh-agent | grep -c 'Status: \"version '")).toBe("1");
  },
);

test.skipIf(!isHere)(
  "--admin-group lets non-root operators use the admin socket, only while the option is set",
  async () => {
    const config = "/etc/ironmesh/agent.conf";
    const statusAs = (user: string) =>
      a.exec("runuser", "-u", user, "--", "meshctl", "status", "--agent");
    await a.sh(
      `cp ${config} /root/agent.conf; groupadd operators; useradd -r -G operators ann; useradd -r bob`,
    );
    await a.sh(`echo admin-group operators >> ${config}; systemctl restart ironmesh-agent`);
    await untilServing(a);
    expect((await statusAs("ann")).stdout).toMatch(/^host +a$/m);
    expect((await statusAs("bob")).stderr).toContain("may not open the agent's admin socket");
    await a.sh(`mv /root/agent.conf ${config}; systemctl reload ironmesh-agent`);
    expect((await statusAs("ann")).stderr).toContain("may not open the agent's admin socket");
    // A deleted group must not keep the agent from serving.
    await a.sh("userdel ann; userdel bob; groupdel operators");
    await a.sh(`cp ${config} /root/agent.conf; echo admin-group operators >> ${config}`);
    await a.sh("systemctl restart ironmesh-agent");
    await untilServing(a);
    await a.sh(`mv /root/agent.conf ${config}; systemctl restart ironmesh-agent`);
    await untilServing(a);
  },
);

test.skipIf(!isHere)(
  "an app selected by its unit's user or slice has its identity from the first connection after each restart",
  async () => {
    await eventually(
      "the first request succeeds",
      async () => (await callBy("caller")).endsWith("/sa/productpage"),
      20_000,
    );
    for (let run = 0; run < 10; run++) {
      expect(await callBy("caller")).toBe("spiffe://mesh.local/ns/default/sa/productpage");
      expect(await callBy("batch-job")).toBe("spiffe://mesh.local/ns/default/sa/batch");
    }
    expect(await b.sh("curl -s -o /dev/null -w '%{http_code}' http://reviews:9080/")).toBe("403");
  },
);

/** The resolver does not retry, so a lost DNS query fails its request. */
const callsDuring = (act: () => Promise<void>, method = "GET"): Promise<Calls> =>
  callsOf(b, "http://reviews:9080/", act, { method, resolverOptions: "attempts:1 timeout:20" });
/** A past bug lost a request in one of ten restarts. */
const RESTARTS = 10;
const restartsOf = (machine: Machine): Promise<string> =>
  machine.sh("systemctl show -P NRestarts ironmesh-agent");
async function untilRestarted(machine: Machine, count: string): Promise<void> {
  await eventually(
    "systemd restarts the agent",
    async () => (await restartsOf(machine)) !== count,
    30_000,
  );
  await untilServing(machine);
}

test.skipIf(!isHere)(
  "the guard process outlives the agent, and the guard survives a firewall flush",
  async () => {
    const holder = "systemctl show -P ControlGroup ironmesh-redirect";
    const held = (): Promise<string> => a.sh(`cat /sys/fs/cgroup$(${holder})/cgroup.procs`);
    const pid = await held();
    expect(pid).toMatch(/^\d+$/);
    const count = await restartsOf(a);
    await a.sh("systemctl kill -s KILL ironmesh-agent; nft flush ruleset");
    expect(await a.sh("nft list tables")).toContain("table inet ironmesh_guard");
    await untilRestarted(a, count);
    expect(await held()).toBe(pid);
    expect(await a.sh("meshctl host redirect status")).toContain("the rules are as planned");
    await untilSettled(a);
  },
);

test.skipIf(!isHere)(
  "kill -9: the listeners outlive the agent, so no connection is refused and no DNS query is lost",
  async () => {
    for (const machine of [a, b]) {
      const count = await restartsOf(machine);
      const { statuses, errors, longestMs } = await callsDuring(async () => {
        await machine.sh("systemctl kill -s KILL ironmesh-agent");
        await untilRestarted(machine, count);
      });
      const failed = statuses.filter((status) => status !== "200");
      console.log(
        `kill -9 of the agent on ${machine.name}: ${statuses.length} calls, ${failed.length} failed, the longest took ${longestMs.toFixed(0)} ms`,
      );
      const log = await machine.sh("journalctl -u ironmesh-agent -o short-precise -n 30");
      expect(failed.length, log).toBeLessThanOrEqual(1); // the request that was in flight
      expect(errors, log).not.toMatch(/refused|gaierror/);
    }
  },
);

test.skipIf(!isHere)("DNS capture outlasts an agent that is frozen for two seconds", async () => {
  const signal = (name: string): string => `systemctl kill -s ${name} ironmesh-agent`;
  const lookup = `${signal("STOP")}; sleep 2; (sleep 0.5; ${signal("CONT")}) & getent hosts reviews; wait`;
  expect(await b.sh(lookup)).toContain("reviews");
  await untilServing(b);
});

test.skipIf(!isHere)("DNS capture outlasts a restart that takes over two seconds", async () => {
  const dropIn = "/etc/systemd/system/ironmesh-agent.service.d";
  a.write(`${dropIn}/slow.conf`, "[Service]\nExecStartPre=sleep 2.5\n");
  const found = await a.sh(`systemctl daemon-reload; systemctl restart ironmesh-agent &
    until [ $(systemctl show -P SubState ironmesh-agent) = start-pre ]; do sleep 0.05; done
    sleep 2; RES_OPTIONS='attempts:1 timeout:20' getent hosts reviews
    wait; rm -r ${dropIn}; systemctl daemon-reload`);
  expect(found).toContain("reviews");
  await untilServing(a);
});

test.skipIf(!isHere)(
  "systemctl restart loses no request, even with POSTs that cannot be retried",
  async () => {
    for (const machine of [a, b]) {
      const { statuses, longestMs } = await callsDuring(async () => {
        for (let time = 0; time < RESTARTS; time++) {
          await machine.sh("systemctl restart ironmesh-agent");
          await untilServing(machine);
          await Bun.sleep(200);
        }
      }, "POST");
      console.log(
        `${RESTARTS} restarts of the agent on ${machine.name}: ${statuses.length} calls, the longest took ${longestMs.toFixed(0)} ms`,
      );
      expect(statuses.filter((status) => status !== "200")).toEqual([]);
    }
  },
);

test.skipIf(!isHere)(
  "systemctl reload upgrades in place: the main PID changes, no request is lost, and systemd supervises the new process",
  async () => {
    const pidOf = (machine: Machine): Promise<string> =>
      machine.sh("systemctl show -P MainPID ironmesh-agent");
    const upgraded = [];
    for (const machine of [a, b]) {
      const [pid, count] = [await pidOf(machine), await restartsOf(machine)];
      await machine.sh(
        "cp /usr/local/bin/meshctl /root/next; mv /root/next /usr/local/bin/meshctl",
      );
      const { statuses, longestMs } = await callsDuring(async () => {
        await machine.sh("systemctl reload ironmesh-agent");
        await untilServing(machine);
      });
      const now = await pidOf(machine);
      console.log(
        `reload of the agent on ${machine.name}: process ${pid} -> ${now}, ${statuses.length} calls, the longest took ${longestMs.toFixed(0)} ms`,
      );
      expect(now).not.toBe(pid);
      const file = `find /proc/${now}/exe /proc/${now}/fd -ignore_readdir_race -lname '*/meshctl*' -printf %l`;
      expect(await machine.sh(file)).toBe("/usr/local/bin/meshctl");
      expect(statuses.filter((status) => status !== "200")).toEqual([]);
      expect(await machine.sh("systemctl is-active ironmesh-agent")).toBe("active");
      upgraded.push({ machine, now, count });
    }
    // Waits past the watchdog timeout, to show that the new processes send the keep-alives.
    await Bun.sleep(10_000);
    for (const { machine, now, count } of upgraded) {
      expect([await pidOf(machine), await restartsOf(machine)]).toEqual([now, count]);
      await machine.sh("systemctl kill -s KILL ironmesh-agent");
      await untilRestarted(machine, count);
    }
  },
);

test.skipIf(!isHere)(
  "an old process keeps its stream, and ends with a kill, a restart or a stop of the service",
  async () => {
    const mainPid = (): Promise<string> => b.sh("systemctl show -P MainPID ironmesh-agent");
    const size = async (): Promise<number> => Number(await b.sh("cat /tmp/held | wc -c"));
    const untilMore = async (): Promise<void> => {
      const known = await size();
      await eventually("the response continues", async () => (await size()) > known + 1);
    };
    await eventually("a request succeeds", async () =>
      (await callBy("caller")).endsWith("/sa/productpage"),
    );
    for (const command of [
      "kill -9 $(systemctl show -P MainPID ironmesh-agent)",
      "systemctl restart ironmesh-agent",
      "systemctl stop ironmesh-agent; systemctl start ironmesh-agent",
    ]) {
      await b.sh(
        "rm -f /tmp/held; systemd-run -q --unit held --uid productpage curl -sN -o /tmp/held http://reviews:9080/endless",
      );
      await untilMore();
      const old = await mainPid();
      await b.sh("systemctl reload ironmesh-agent");
      const score = (): Promise<string> => b.sh(`cat /proc/${old}/oom_score_adj`);
      await eventually("the OOM score adjustment is 500", async () => (await score()) === "500");
      expect(await b.sh("meshctl status --agent")).toContain(`pid ${old}, replaced`);
      await untilMore();
      const [serving, since] = [await mainPid(), await b.sh("date +@%s")];
      const from = performance.now();
      await b.sh(command);
      await eventually(
        "a new agent process starts",
        async () => ![serving, "0"].includes(await mainPid()),
      );
      await untilServing(b);
      console.log(`${command}: serving after ${(performance.now() - from).toFixed(0)} ms`);
      expect((await b.exec("test", "-e", `/proc/${old}`)).code).toBe(1);
      const journal = await b.sh(`journalctl -u ironmesh-agent -o cat --since ${since}`);
      expect(journal).not.toMatch(/watchdog|timed out|left-over/i);
      // curl must not mistake the truncated response for a complete one.
      await eventually("curl fails", async () => {
        return (await b.sh("systemctl show -P ActiveState held")) === "failed";
      });
      await b.sh("systemctl reset-failed held; rm /tmp/held");
      expect(await callBy("caller")).toEndWith("/sa/productpage");
    }
  },
);

test.skipIf(!isHere)("the systemd watchdog restarts a hung agent", async () => {
  const count = await restartsOf(a);
  const from = performance.now();
  await a.sh("kill -STOP $(systemctl show -P MainPID ironmesh-agent)");
  await untilRestarted(a, count);
  console.log(`watchdog: hung to serving ${((performance.now() - from) / 1_000).toFixed(1)} s`);
  expect(await a.sh("journalctl -u ironmesh-agent -o cat | grep -ci watchdog")).not.toBe("0");
  expect(await callBy("caller")).toEndWith("/sa/productpage");
});

/**
 * A unit that starts as early as an app can, and records the rules and the agent's state at that
 * moment.
 */
const EARLY = `[Unit]\nDefaultDependencies=no\nAfter=basic.target\n[Service]\nType=oneshot\nExecStart=/bin/sh -c '/usr/sbin/nft list table inet ironmesh > /srv/early 2>&1; systemctl is-active ironmesh-agent >> /srv/early'\n[Install]\nWantedBy=multi-user.target\n`;

for (const [what, again] of [
  ["after a reboot", (): Promise<void> => b.reboot()],
  ["after a power cut", (): Promise<void> => b.cutPower().then(() => b.start())],
] as const) {
  test.skipIf(!isHere)(
    `${what} the redirect is applied before the first app starts, and the agent serves without its server`,
    async () => {
      b.write("etc/systemd/system/early.service", EARLY);
      await b.sh("systemctl enable -q early; sync");
      await c.sh("systemctl stop ironmesh-server");
      await again();
      await untilServing(b);
      expect(await b.sh("grep -c redirect /srv/early")).not.toBe("0");
      expect(await b.sh("tail -1 /srv/early")).not.toBe("active");
      for (const service of ["caller", "batch-job"])
        expect(await callBy(service)).toEndWith(
          service === "caller" ? "/sa/productpage" : "/sa/batch",
        );
      await c.sh("systemctl start ironmesh-server");
      await b.sh("systemctl disable -q early; rm /etc/systemd/system/early.service /srv/early");
    },
  );
}

test.skipIf(!isHere)(
  "leave --purge leaves nothing: no rule, route, file, unit, user or process",
  async () => {
    for (const machine of [a, b]) {
      await machine.sh(
        "rm -f /tmp/stop; cp /usr/local/bin/meshctl /root/.meshctl; meshctl host leave --purge --yes",
      );
      expect(
        (await filesOf(machine)).filter((path) => before.get(machine)?.includes(path) !== true),
      ).toEqual([]);
      expect(
        (before.get(machine) ?? []).filter((path) => !path.startsWith("/run")).length,
      ).toBeGreaterThan(1_000);
      expect(
        await machine.sh(
          "nft list ruleset; ip route show table all proto 143; ip -6 route show table all proto 143; ip rule show | grep -v lookup.local | grep -v lookup.main | grep -v lookup.default || true",
        ),
      ).toBe("");
      expect(
        await machine.sh(
          "systemctl list-units --all --no-legend 'ironmesh*'; ls /proc/*/exe -l 2>/dev/null | grep -e meshctl -e deno || true; getent passwd ironmesh || true",
        ),
      ).toBe("");
      // A second leave works too.
      expect(await machine.sh("/root/.meshctl host leave --purge")).toContain("no agent runs here");
    }
  },
);
