// Tests access log destinations on real files and sockets, and the level of the agent's own log.

import { afterAll, expect, spyOn, test } from "bun:test";
import { spawn } from "node:child_process";
import { once } from "node:events";
import {
  linkSync,
  mkdtempSync,
  readdirSync,
  readFileSync,
  renameSync,
  rmSync,
  statSync,
  symlinkSync,
  truncateSync,
  writeFileSync,
} from "node:fs";
import { tmpdir } from "node:os";
import { LineQueue } from "#agent/observe/logs/line-queue.ts";
import { LineProducer } from "#agent/observe/logs/shared-lines.ts";
import { renderPrometheus } from "#agent/observe/metrics/prometheus.ts";
import { logFile } from "#agent/os/files/log-file.ts";
import * as streams from "#agent/os/files/standard-stream.ts";
import { syslogWriter } from "#agent/os/files/syslog.ts";
import { systemClock, systemTimers } from "#agent/os/sys/clock.ts";
import { parseAgentOptions } from "#cli/options/agent-options.ts";
import { freePort } from "#test/support/base/free-port.ts";
import { fullTierTest } from "#test/support/base/full-tier.ts";
import { VirtualClock } from "#test/support/base/virtual-clock.ts";
import { eventually } from "#test/support/hosts/hosts.ts";
import { unconfined } from "#test/support/hosts/unconfined.ts";
import { compileDocuments } from "#test/support/mesh/document-mesh.ts";
import { AgentLogs } from "./agent-logs.ts";
import { type AdminSource, handleAdminRequest } from "./routes.ts";

const directory = mkdtempSync(`${tmpdir()}/ironmesh-logs-`);
afterAll(() => rmSync(directory, { recursive: true }));
const read = (name: string): string => readFileSync(`${directory}/${name}`, "utf8");

test("a file is rotated between lines, keeps a bounded number of files, and follows logrotate", async () => {
  const path = `${directory}/a.log`;
  const file = logFile({ path, maxBytes: 10, maxFiles: 2 });
  await file.write(Buffer.from("111\n222\n333\n"));
  await file.write(Buffer.from("444\n555\n666\n777\n"));
  expect(["a.log.2", "a.log.1", "a.log"].map(read)).toEqual(["333\n444\n", "555\n666\n", "777\n"]);
  expect(readdirSync(directory)).toHaveLength(3);
  renameSync(path, `${directory}/moved`);
  await file.write(Buffer.from("888\n"));
  expect([read("a.log"), statSync(path).mode & 0o777]).toEqual(["888\n", 0o640]);
});

const provider = (rotation: string): string =>
  `defaultProviders: { accessLogging: [a] }, extensionProviders: [{ name: a, envoyFileAccessLog: { path: a.log, ${rotation} } }]`;

test.each([
  ["accessLogFile", 50, 3, "accessLogFile: a.log"],
  ["a provider without `rotation`", 50, 3, provider("")],
  ["a provider with `rotation`", 2, 5, provider("rotation: { maxMegabytes: 2, maxFiles: 5 }")],
  ["a provider with `maxMegabytes: 0`", 51, 0, provider("rotation: { maxMegabytes: 0 }")],
])(
  "%s, filled to %d MiB again and again, keeps %d rotated files",
  async (_, mib, rotated, spec) => {
    const { server } = compileDocuments(`apiVersion: ironmesh.dev/v1
kind: MeshConfig
metadata: { name: mesh, namespace: istio-system }
spec: { ${spec} }`);
    const to = server.workloads[0]?.telemetry?.accessLogs?.server[0]?.to;
    if (to?.is !== "file") throw new Error("the log goes to no file");
    const logDir = mkdtempSync(`${tmpdir()}/ironmesh-rotation-`);
    using _removal = { [Symbol.dispose]: () => rmSync(logDir, { recursive: true }) };
    const clock = new VirtualClock();
    const logs = new AgentLogs(
      { logLevel: "error", logDir },
      { clock, timers: clock, onLevel() {} },
    );
    const bytes = mib * 2 ** 20;
    writeFileSync(`${logDir}/a.log`, "");
    for (let i = 0; i <= rotated; i++) {
      // A sparse file with space left for the first line only.
      truncateSync(`${logDir}/a.log`, bytes - 2);
      logs.writeAccess(Buffer.from("a\nb\n"), 0, to);
      await logs.flush();
    }
    const names = readdirSync(logDir).sort();
    const sizes = names.map((name) => statSync(`${logDir}/${name}`).size);
    expect(sizes).toEqual(rotated === 0 ? [bytes + 2] : [2, ...Array(rotated).fill(bytes)]);
  },
);

/**
 * Creates the log of an agent with this command line. Its lines go to `written` instead of standard
 * error.
 */
function ownLog(...args: string[]) {
  const written: string[] = [];
  using _stderr = spyOn(streams, "standardStream").mockReturnValue({
    write: (lines) => void written.push(`${lines}`),
  });
  const clock = new VirtualClock();
  const announced: string[] = [];
  const onLevel = () => void announced.push(logs.log.level);
  const logs: AgentLogs = new AgentLogs(parseAgentOptions(args), {
    clock,
    timers: clock,
    onLevel,
  });
  const source: Partial<AdminSource> = { setLogLevel: (...change) => logs.setLevel(...change) };
  const put = (query: string) =>
    handleAdminRequest(source as AdminSource, "PUT", `/log-level?${query}`).status;
  const writesDebug = (): boolean => {
    logs.log.debug("probe");
    return written.splice(0).join().includes('"level":"debug","message":"probe"');
  };
  return { clock, announced, put, writesDebug };
}

test("an agent writes debug lines with --log-level debug, and none without", () => {
  expect([ownLog("--log-level", "debug").writesDebug(), ownLog().writesDebug()]).toEqual([
    true,
    false,
  ]);
});

test("a changed level returns to that of the command line after 10 minutes", () => {
  const { clock, announced, put, writesDebug } = ownLog("--log-level", "warn");
  expect(put("level=debug")).toBe(200);
  clock.pass(599_999);
  expect(writesDebug()).toBe(true);
  clock.pass(1);
  expect([writesDebug(), announced]).toEqual([false, ["debug", "warn"]]);
});

test("a second level change has its own duration, and an invalid change has no effect", () => {
  const { clock, announced, put } = ownLog();
  put("level=error&seconds=1");
  put("level=debug&seconds=5");
  const wrong = ["level=trace", ...["0", "86401", "x"].map((one) => `level=warn&seconds=${one}`)];
  expect(wrong.map(put)).toEqual([400, 400, 400, 400]);
  clock.pass(4_999);
  expect(announced).toEqual(["error", "debug"]);
  clock.pass(1);
  expect(announced).toEqual(["error", "debug", "info"]);
});

test("a link in the log directory is not followed, and the dropped lines are counted", async () => {
  writeFileSync(`${directory}/key`, "secret");
  symlinkSync(`${directory}/key`, `${directory}/soft.log`);
  linkSync(`${directory}/key`, `${directory}/hard.log`);
  const clock = new VirtualClock();
  const logs = new AgentLogs(
    { logLevel: "error", logDir: directory },
    { clock, timers: clock, onLevel() {} },
  );
  for (const name of ["soft.log", "hard.log"])
    logs.writeAccess(Buffer.from("a\nb\n"), 0, { is: "file", name, maxBytes: 0, maxFiles: 1 });
  await logs.flush();
  expect([read("key"), logs.warnings.length]).toEqual(["secret", 2]);
  expect(renderPrometheus(logs.series)).toContain(
    `ironmesh_log_lines_dropped_total{output="${directory}/hard.log"} 2`,
  );
});

test("the flush before an exit writes the lines that are still in shared memory", async () => {
  const clock = new VirtualClock();
  const deps = { clock, timers: clock, onLevel() {} };
  const logs = new AgentLogs({ logLevel: "error", logDir: directory }, deps);
  const to = { is: "file", name: "exit.log", maxBytes: 0, maxFiles: 1 } as const;
  const producer = new LineProducer((event) => logs.accessLines.onEvent(0, to, event));
  for (const line of "abc") producer.add({ bytes: Buffer.from(line), length: 1 });
  await logs.flush();
  expect(read("exit.log")).toBe("a\nb\nc\n");
});

test("a stalled log destination has a bounded queue, counts dropped lines and recovers", async () => {
  const clock = new VirtualClock();
  const stall = Promise.withResolvers<void>();
  const events: unknown[] = [];
  const queue = new LineQueue(
    { bytesMax: 4 },
    {
      writer: { write: (lines) => (events.push(`${lines}`) === 1 ? stall.promise : undefined) },
      timers: clock,
      onDropped: (lines) => events.push(lines),
      onFailing: (reason) => events.push(reason),
      onRecovered: (lost) => events.push(`lost ${lost}`),
    },
  );
  for (const lines of ["a\n", "b\n", "c\nd\n", "e\n"]) queue.add(Buffer.from(lines));
  stall.resolve();
  await queue.flush();
  expect(events).toEqual(["a\n", 1, "the destination is too slow", 1, "b\nc\n", "lost 2"]);
});

fullTierTest()(
  "rsyslog reads the lines by TCP, UDP and a local socket; lines wait for a server that is not up yet",
  async () => {
    const port = await freePort();
    writeFileSync(
      `${directory}/rsyslog.conf`,
      `global(workDirectory="${directory}")
module(load="imtcp") input(type="imtcp" address="127.0.0.1" port="${port}")
module(load="imudp") input(type="imudp" address="127.0.0.1" port="${port}")
module(load="imuxsock" SysSock.Use="off") input(type="imuxsock" Socket="${directory}/socket")
template(name="t" type="string" string="%inputname% %syslogfacility-text%.%syslogseverity-text% %app-name% %procid% %msg%\\n")
if $programname == "ironmesh" then action(type="omfile" file="${directory}/syslog" template="t")`,
    );
    writeFileSync(`${directory}/syslog`, "");
    const deps = { clock: systemClock(), timers: systemTimers(), onLevel() {} };
    const logs = new AgentLogs({ logLevel: "error", logDir: directory }, deps);
    const lines = ['{"path":"/é"}', `12 <0>1 ${"x".repeat(3_990)}`];
    const text = Buffer.from(`${lines.join("\n")}\n`);
    logs.writeAccess(text, 0, { is: "syslog", address: `tcp://127.0.0.1:${port}`, facility: 19 });
    await eventually("the refused connection", () => logs.warnings.length === 1);
    const args = ["-n", "-f", `${directory}/rsyslog.conf`, "-i", `${directory}/pid`];
    const rsyslog = spawn(unconfined("/usr/sbin/rsyslogd", directory), args, { stdio: "ignore" });
    try {
      const seen = () => read("syslog").replaceAll("  ", " ").split("\n").slice(0, -1);
      await eventually("lines by TCP", () => seen().length === 2, 30_000);
      logs.writeAccess(text, 0, { is: "syslog", address: `udp://127.0.0.1:${port}`, facility: 19 });
      await syslogWriter(`${directory}/socket`, 19).write(text);
      await eventually("all lines", () => seen().length >= 6);
      expect(seen().sort()).toEqual(
        ["imtcp", "imudp", "imuxsock"]
          .flatMap((input) =>
            lines.map((line) => `${input} local3.info ironmesh ${process.pid} ${line}`),
          )
          .sort(),
      );
      expect(logs.warnings).toEqual([]);
    } finally {
      rsyslog.kill();
      await once(rsyslog, "exit");
    }
  },
  60_000,
);

fullTierTest()(
  "unread standard output does not block, and later receives whole lines",
  async () => {
    const program = `import { standardStream } from "${import.meta.dir}/../../os/files/standard-stream.ts";
    const written = standardStream(1).write(Buffer.from(("x".repeat(99) + "\\n").repeat(20_000)));
    console.error(written === undefined ? "done" : "waiting");
    await written;`;
    // The reader starts only after the write call has returned.
    const script = '"$0" -e "$1" 2>"$2" | { until [ -s "$2" ]; do sleep 0.1; done; uniq -c; }';
    const shell = spawn("sh", ["-c", script, process.execPath, program, `${directory}/said`]);
    const [output] = await once(shell.stdout, "data");
    expect([read("said"), String(output).trim()]).toEqual(["waiting\n", `20000 ${"x".repeat(99)}`]);
  },
  60_000,
);

fullTierTest()("a syslog port that refuses datagrams is reported without a crash", async () => {
  const deps = { clock: systemClock(), timers: systemTimers(), onLevel() {} };
  const logs = new AgentLogs({ logLevel: "error", logDir: directory }, deps);
  const to = { is: "syslog", address: `udp://127.0.0.1:${await freePort()}`, facility: 1 } as const;
  const warning = await eventually("the refusal", () => {
    logs.writeAccess(Buffer.from("a\nb\n"), 0, to);
    return logs.warnings[0];
  });
  expect(warning.message).toContain("ECONNREFUSED");
});
