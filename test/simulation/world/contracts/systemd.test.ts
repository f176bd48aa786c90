// Runs the contract of systemd on the stand-in.
import { expect, test } from "bun:test";
import { SHUT_RDWR } from "#agent/os/sys/libc.ts";
import { UnixSocket } from "#test/simulation/world/kernel/datagrams.ts";
import { Machine } from "#test/simulation/world/kernel/machine.ts";
import { Network } from "#test/simulation/world/kernel/network.ts";
import { current, type Process } from "#test/simulation/world/kernel/process.ts";
import { Scheduler } from "#test/simulation/world/kernel/scheduler.ts";
import { Service } from "#test/simulation/world/kernel/systemd.ts";
import { runStep } from "./script.ts";
import { SCRIPTS, type SeenProcess, stateOf } from "./systemd.ts";

/** Only the stand-in runs these. Without a comma, the second action precedes the restart. */
const LOST_STORE = ["reboot", "crash reboot", "crash stop start"].map(
  (actions): [string, string] => [`1 FDSTORE=1 FDNAME=a, 1 ${actions}`, "2 main"],
);

test.each([...SCRIPTS, ...LOST_STORE])("the simulated systemd: %s", async (script, expected) => {
  const scheduler = new Scheduler(1);
  const network = new Network(scheduler, { onPayload() {}, onUncaught() {} });
  const machine = new Machine("vm", "198.18.0.1", network);
  machine.disk.createDirectories("/run", 0o755, 0);
  const all: (Process & SeenProcess)[] = [];
  const sockets: UnixSocket[] = [];
  function main(): void {
    const { process } = current();
    all.push(Object.assign(process, { fdNames: process.env["LISTEN_FDNAMES"], hasSigterm: false }));
    process.on("SIGTERM", () => Object.assign(process, { hasSigterm: true }));
  }
  function notify(text: string): void {
    const socket = new UnixSocket(machine, 0);
    sockets.push(socket);
    socket.send({
      to: { address: `${current().process.env["NOTIFY_SOCKET"]}`, port: 0 },
      bytes: Buffer.from(text.replace(/(?<=MAINPID=)\d/, (n) => `${all[+n - 1]?.pid}`)),
      files: text.includes("FDSTORE=") ? [socket] : [],
    });
  }
  function feed(): void {
    notify("WATCHDOG=1");
    current().after(1_000, feed);
  }
  const watchdogMs = script.includes("WatchdogSec") ? 8_000 : 3_600_000;
  const unit = { name: "app", uid: 0, restartMs: 200, watchdogMs };
  const service = new Service(machine, { ...unit, argv: () => [], main, output() {} });
  const actions: Record<string, () => unknown> = {
    fork: () => machine.spawn(current().process.options, main),
    crash: () => current().process.kill("SIGKILL"),
    feed,
    hangup: () => sockets.at(-1)?.shutdown(SHUT_RDWR),
    wait: () => expect(current().process).toHaveProperty("hasSigterm", true),
    start: () => service.enable(),
    stop: () => service.disable(),
    restart: () => service.restart(),
    reboot: () => [machine.powerOff(), machine.powerOn()],
    WatchdogSec: () => scheduler.sleep(watchdogMs),
    TimeoutStartSec: () => scheduler.sleep(30_000),
    TimeoutStopSec: () => scheduler.sleep(20_000),
  };
  async function run([who = "", ...words]: string[]): Promise<void> {
    if (+who > 0) await (all[+who - 1] as Process).main.sleep(0);
    if (words[0] === "exit") current().process.exit(Number(words[1]));
    else if (words[0]?.includes("=")) notify(words.join("\n"));
    else for (const word of words) await runStep(word, actions);
    await scheduler.sleep(500);
  }
  for (const step of ["systemctl start", ...script.split(", ")]) {
    // A step of a dead process never ends, while the unit restarts forever.
    const limit = scheduler.sleep(60_000).then(() => `the step "${step}" did not end`);
    expect(await scheduler.run(Promise.race([run(step.split(" ")), limit]))).toBeUndefined();
  }

  expect(stateOf(all, service.main?.pid, service.isReady)).toBe(expected);
  const isPassed = (socket: UnixSocket) => service.main?.files.includes(socket) === true;
  expect(sockets.map((one) => one.isReferenced)).toEqual(sockets.map(isPassed));
});
