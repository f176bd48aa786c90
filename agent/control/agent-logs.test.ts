// Destinations of the access log, on the real file system and sockets.
import { afterAll, expect, test } from "bun:test";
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
  writeFileSync,
} from "node:fs";
import { tmpdir } from "node:os";
import { freePort } from "../../test/support/free-port.ts";
import { fullTierTest } from "../../test/support/full-tier.ts";
import { eventually } from "../../test/support/hosts.ts";
import { VirtualClock } from "../../test/support/virtual-clock.ts";
import { LineQueue } from "../observe/line-queue.ts";
import { renderPrometheus } from "../observe/prometheus.ts";
import { systemClock, systemTimers } from "../os/clock.ts";
import { logFile } from "../os/log-file.ts";
import { syslogWriter } from "../os/syslog.ts";
import { AgentLogs } from "./agent-logs.ts";

const directory = mkdtempSync(`${tmpdir()}/ironmesh-logs-`);
afterAll(() => rmSync(directory, { recursive: true }));
const read = (name: string): string => readFileSync(`${directory}/${name}`, "utf8");

test("a file is rotated between lines, keeps a bounded number of files, and follows logrotate", async () => {
  const path = `${directory}/a.log`;
  const file = logFile({ path, maxBytes: 10, maxFiles: 2 });
  await file.write("111\n222\n333\n");
  await file.write("444\n555\n666\n777\n");
  expect(["a.log.2", "a.log.1", "a.log"].map(read)).toEqual(["333\n444\n", "555\n666\n", "777\n"]);
  expect(readdirSync(directory)).toHaveLength(3);
  renameSync(path, `${directory}/moved`);
  await file.write("888\n");
  expect([read("a.log"), statSync(path).mode & 0o777]).toEqual(["888\n", 0o640]);
});

test("a link in the log directory leads no line into another file, and the loss is counted", async () => {
  writeFileSync(`${directory}/key`, "secret");
  symlinkSync(`${directory}/key`, `${directory}/soft.log`);
  linkSync(`${directory}/key`, `${directory}/hard.log`);
  const clock = new VirtualClock();
  const logs = new AgentLogs(
    { logLevel: "error", logDir: directory },
    { clock, timers: clock, onLevel() {} },
  );
  for (const name of ["soft.log", "hard.log"])
    logs.writeAccess("a\nb\n", 0, { is: "file", name, maxBytes: 0, maxFiles: 1 });
  await logs.flush();
  expect([read("key"), logs.troubles.length]).toEqual(["secret", 2]);
  expect(renderPrometheus(logs.series)).toContain(
    `ironmesh_log_lines_dropped_total{output="${directory}/hard.log"} 2`,
  );
});

test("a stalled destination costs a bounded queue and counted lines, and recovers", async () => {
  const clock = new VirtualClock();
  const stall = Promise.withResolvers<void>();
  const events: unknown[] = [];
  const queue = new LineQueue(
    { charsMax: 4, gatherMs: 0 },
    {
      writer: { write: (lines) => (events.push(lines) === 1 ? stall.promise : undefined) },
      timers: clock,
      onDropped: (lines) => events.push(lines),
      onFailing: (reason) => events.push(reason),
      onRecovered: (lost) => events.push(`lost ${lost}`),
    },
  );
  for (const line of "abcde") queue.add(`${line}\n`);
  stall.resolve();
  await queue.flush();
  expect(events).toEqual(["a\n", 1, "the destination does not keep up", 1, "b\nc\n", "lost 2"]);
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
    const text = `${lines.join("\n")}\n`;
    logs.writeAccess(text, 0, { is: "syslog", address: `tcp://127.0.0.1:${port}`, facility: 19 });
    await eventually("the refused connection", () => logs.troubles.length === 1);
    const words = ["-n", "-f", `${directory}/rsyslog.conf`, "-i", `${directory}/pid`];
    const rsyslog = spawn("/usr/sbin/rsyslogd", words, { stdio: "ignore" });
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
      expect(logs.troubles).toEqual([]);
    } finally {
      rsyslog.kill();
      await once(rsyslog, "exit");
    }
  },
  60_000,
);

fullTierTest()(
  "standard output that is not read blocks nothing, and later gets whole lines",
  async () => {
    const program = `import { standardStream } from "${import.meta.dir}/../os/standard-stream.ts";
    const written = standardStream(1).write(("x".repeat(99) + "\\n").repeat(20_000));
    console.error(written === undefined ? "done" : "waiting");
    await written;`;
    // The reader begins only after the writer has gone on.
    const script = '"$0" -e "$1" 2>"$2" | { until [ -s "$2" ]; do sleep 0.1; done; uniq -c; }';
    const shell = spawn("sh", ["-c", script, process.execPath, program, `${directory}/said`]);
    const [output] = await once(shell.stdout, "data");
    expect([read("said"), String(output).trim()]).toEqual(["waiting\n", `20000 ${"x".repeat(99)}`]);
  },
  60_000,
);

fullTierTest()("a syslog port that refuses datagrams is reported, and ends nothing", async () => {
  const deps = { clock: systemClock(), timers: systemTimers(), onLevel() {} };
  const logs = new AgentLogs({ logLevel: "error", logDir: directory }, deps);
  const to = { is: "syslog", address: `udp://127.0.0.1:${await freePort()}`, facility: 1 } as const;
  const trouble = await eventually("the refusal", () => {
    logs.writeAccess("a\nb\n", 0, to);
    return logs.troubles[0];
  });
  expect(trouble.found).toContain("ECONNREFUSED");
});
