// Runs the simulated systemd's contract on systemd. Each script has its own unit.
import { afterAll, beforeAll, expect, setDefaultTimeout, test } from "bun:test";
import { readFileSync } from "node:fs";
import { createServer, type Server, type Socket } from "node:net";
import { createInterface } from "node:readline";
import { SCRIPTS, type SeenProcess, stateOf } from "#test/simulation/world/contracts/systemd.ts";
import { eventually, Hosts } from "#test/support/hosts/hosts.ts";
import { canBoot, Machine, prioritizeMachines } from "./support/machine.ts";

setDefaultTimeout(900_000); // the first hook may build the base image
const isHere = canBoot("the contract of systemd");

const TIMEOUT_MS = 8_000;
const AGENT_SETTINGS = readFileSync("systemd/ironmesh-agent.service", "utf8")
  .split("\n")
  .filter((line) => /^(Type|Notify|ExecStop|Restart|Kill|WatchdogSignal|FileDesc)/.test(line));
/** Runs the steps that it receives, and reports changes of its state. */
const PROGRAM = `import os, sys
from _signal import *
from _socket import *
def report(fields): test.send(("{%s}\\n" % fields).encode())
def notify(text, *rights): socket(AF_UNIX, SOCK_DGRAM).sendmsg([text.encode()], rights, 0, os.environ["NOTIFY_SOCKET"])
signal(SIGCHLD, SIG_IGN)
signal(SIGTERM, lambda *_: report('"hasSigterm": true'))
signal(SIGALRM, lambda *_: notify("WATCHDOG=1"))
test = None
while True:
  if not test: test = socket(AF_UNIX); test.connect(sys.argv[1])
  report('"isIdle": true, "pid": %d, "fdNames": "%s"' % (os.getpid(), os.getenv("LISTEN_FDNAMES", "")))
  step = test.recv(99).decode()
  if step == "fork": test = os.fork() and test
  elif step == "crash": os.kill(os.getpid(), SIGKILL)
  elif step == "feed": setitimer(ITIMER_REAL, 0.01, 1)
  elif step == "hangup": stored.shutdown(SHUT_RDWR)
  elif "exit" in step: os._exit(int(step[5:]))
  elif "FDSTORE=" in step:
    stored = socket(AF_UNIX, SOCK_DGRAM)
    notify(step, (SOL_SOCKET, SCM_RIGHTS, stored.fileno().to_bytes(4, sys.byteorder)))
  else: notify(step)
`;

const servers: Server[] = [];
let hosts: Hosts;
let machine: Machine;
beforeAll(async () => {
  if (!isHere) return;
  hosts = await Hosts.up();
  machine = await Machine.boot("c", hosts.namespaceOf("c"));
  prioritizeMachines();
  machine.write("srv/program", PROGRAM);
});
afterAll(async () => {
  for (const server of servers) server.close();
  await machine?.remove();
  await hosts?.down();
});

/** Only a timeout that the script names can pass. Returns the growing list of processes. */
async function startUnit(unit: string, script: string) {
  const timeouts = ["TimeoutStartSec", "TimeoutStopSec", "WatchdogSec"].map(
    (name) => `${name}=${script.includes(name) ? `${TIMEOUT_MS}ms` : "1h"}`,
  );
  const start = `[Service]\nExecStart=python3 -S /srv/program /srv/${unit}`;
  machine.write(`etc/systemd/system/${unit}`, [start, ...AGENT_SETTINGS, ...timeouts].join("\n"));
  const all: (SeenProcess & { socket: Socket; isIdle: boolean })[] = [];
  const server = createServer((socket) => {
    const one = { socket, pid: -1, fdNames: "", isAlive: true, isIdle: false, hasSigterm: false };
    all.push(one);
    createInterface(socket).on("line", (line) => Object.assign(one, JSON.parse(line)));
    socket.on("close", () => Object.assign(one, { isAlive: false, isIdle: true }));
  }).listen(machine.path(`srv/${unit}`));
  servers.push(server);
  await machine.sh(`systemctl start --no-block ${unit}`);
  return all;
}

for (const [i, [script, expected]] of SCRIPTS.entries())
  test.concurrent.skipIf(!isHere)(`systemd meets its contract: ${script}`, async () => {
    const unit = `script-${i}.service`;
    const all = await startUnit(unit, script);
    const idle = (n: string) =>
      eventually(`${n} is idle`, () => all[+n - 1]?.isIdle && all[+n - 1]);
    // systemd reads notifications and exits before it serves this request.
    const show = () => machine.exec("systemctl", "show", "-p", "MainPID,ActiveState", unit);
    for (const [who = "", ...words] of script.split(", ").map((step) => step.split(" "))) {
      const [action = "", successor = ""] = words.join("\n").split(/(?<=MAINPID=)/);
      if (who === "after") await Bun.sleep(TIMEOUT_MS);
      else if (who === "systemctl") await machine.sh(`systemctl ${action} --no-block ${unit}`);
      else if (action === "wait") await eventually("SIGTERM", () => all[+who - 1]?.hasSigterm);
      else {
        const text = `${action}${successor && (await idle(successor)).pid}`;
        Object.assign(await idle(who), { isIdle: false }).socket.write(text);
        await idle(who);
        await show();
      }
    }
    let state = "";
    for (let left = 20; left > 0; left--) {
      await Bun.sleep(1_000);
      const { stdout } = await show();
      state = stateOf(all, Number(/\d+/.exec(stdout)), stdout.includes("=active"));
      if (state === expected) break;
    }
    expect(state).toBe(expected);
  });
