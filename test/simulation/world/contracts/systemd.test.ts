// Tests how long the simulated file descriptor store lasts. See FileDescriptorStorePreserve= in systemd.service(5).
import { expect, test } from "bun:test";
import { UnixSocket } from "#test/simulation/world/kernel/datagrams.ts";
import { Machine } from "#test/simulation/world/kernel/machine.ts";
import { Network } from "#test/simulation/world/kernel/network.ts";
import { OpenFile } from "#test/simulation/world/kernel/open-file.ts";
import { Scheduler } from "#test/simulation/world/kernel/scheduler.ts";
import { Service } from "#test/simulation/world/kernel/systemd.ts";

const RESTART_MS = 200;

test.each([
  ["crash", true],
  ["reboot", false],
  ["stop", false],
  ["crash,reboot", false],
  ["crash,stop", false],
])("after %s, the next process receives a stored descriptor: %p", async (steps, isKept) => {
  const scheduler = new Scheduler(1);
  const network = new Network(scheduler, { onPayload() {}, onUncaught() {} });
  const machine = new Machine("vm", "198.18.0.1", network);
  machine.disk.createDirectories("/run", 0o755, 0);
  const unit = { name: "app", uid: 0, restartMs: RESTART_MS, watchdogMs: 10_000 };
  const service = new Service(machine, { ...unit, argv: () => [], main() {}, output() {} });
  service.enable();
  const file = new OpenFile();
  new UnixSocket(machine, 0).send({
    to: { address: `${service.main?.env["NOTIFY_SOCKET"]}`, port: 0 },
    bytes: Buffer.from("FDSTORE=1\nFDNAME=listener"),
    files: [file],
  });

  if (steps.includes("crash")) service.main?.kill("SIGKILL");
  if (steps.includes("reboot")) {
    machine.powerOff();
    machine.powerOn();
  }
  if (steps.includes("stop")) {
    service.disable();
    service.enable();
  }
  await scheduler.run(scheduler.sleep(2 * RESTART_MS));

  expect(service.main?.files.includes(file)).toBe(isKept);
  expect(file.isReferenced).toBe(isKept);
});
