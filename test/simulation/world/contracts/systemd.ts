// The contract of systemd with the agent's unit. systemd.test.ts checks the stand-in, and
// test/vm/systemd-contract.test.ts checks systemd.

/**
 * Each script with its final state. Processes are numbered as they start, and survive SIGTERM.
 *   N A=1 B=2      process N sends this notification, with a new socket for FDSTORE
 *   N ACTION       it forks, exits with a status, crashes, feeds the watchdog from now on, hangs up
 *                  its last socket, or waits for SIGTERM
 *   systemctl JOB  queues the job
 *   after SETTING  this timeout of the unit passes
 */
export const SCRIPTS: [script: string, state: string][] = [
  ["1 STATUS=starting", "1 main"],
  ["1 READY=1", "1 main ready"],
  ["1 fork, 2 READY=1", "1 main, 2"],
  ["after TimeoutStartSec", "1 main SIGTERM"],
  ["1 READY=1, 1 STOPPING=1", "1 main"],
  ["1 READY=1, 1 exit 0", "2 main"],
  ["1 READY=1, 1 exit 2", ""],
  ...after("1 READY=1, 1 FDSTORE=1 FDNAME=a", [
    ["1 crash, 2 crash", "3 main fd=a"],
    ["systemctl restart, 1 wait, 1 exit 0", "2 main fd=a"],
    ["systemctl stop, 1 wait, 1 exit 0, systemctl start", "2 main"],
    ["1 FDSTORE=1 FDNAME=b, 1 FDSTOREREMOVE=1 FDNAME=a, 1 crash", "2 main fd=b"],
    ["1 FDSTORE=1 FDNAME=b, 1 hangup, 1 crash", "2 main fd=a"],
  ]),
  ...after("1 fork, 1 READY=1", [
    ["after WatchdogSec", "3 main"],
    ["1 feed, after WatchdogSec", "1 main ready, 2"],
    ["1 crash", "2 SIGTERM"],
    ["1 crash, 2 wait, 2 exit 0", "3 main"],
    ["1 crash, after TimeoutStopSec", "3 main"],
    ["1 STOPPING=1, after TimeoutStopSec", "3 main"],
    ["1 STOPPING=1 EXTEND_TIMEOUT_USEC=99000000, after TimeoutStopSec", "1 main, 2"],
    ["systemctl stop, after TimeoutStopSec", "1 main SIGTERM, 2 SIGTERM"],
    ["systemctl stop, after WatchdogSec", "1 main SIGTERM, 2"],
    ["systemctl stop, 1 wait, 1 WATCHDOG=1, after WatchdogSec", ""],
  ]),
  ...after("1 fork, 1 READY=1, 1 MAINPID=2", [
    ["1 exit 0", "2 main ready"],
    ["1 feed, after WatchdogSec", "3 main"],
    ["1 FDSTORE=1 FDNAME=a, 2 FDSTORE=1 FDNAME=b, 1 exit 0, 2 crash", "3 main fd=b"],
    ["systemctl restart, 2 wait, 2 exit 0", "1 SIGTERM"],
    // Only the parent learns of an exit.
    ["2 crash", "1"],
    ["2 crash, 1 exit 0", "3 main"],
    ["2 crash, systemctl restart", "1 SIGTERM"],
    ["2 crash, after WatchdogSec", "3 main"],
  ]),
];

function after(first: string, rows: [string, string][]): [string, string][] {
  return rows.map(([rest, state]) => [`${first}, ${rest}`, state]);
}

export interface SeenProcess {
  readonly pid: number;
  readonly isAlive: boolean;
  readonly fdNames: string | undefined;
  readonly hasSigterm: boolean;
}

export function stateOf(all: SeenProcess[], mainPid: number | undefined, isReady: boolean): string {
  const states = all.map(({ pid, isAlive, fdNames, hasSigterm }, i) => {
    const role = pid === mainPid && (isReady ? "main ready" : "main");
    const words = [i + 1, role, fdNames && `fd=${fdNames}`, hasSigterm && "SIGTERM"];
    return isAlive && words.filter(Boolean).join(" ");
  });
  return states.filter(Boolean).join(", ");
}
