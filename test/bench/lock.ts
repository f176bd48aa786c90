// A lock that allows one benchmark per machine. Its hosts, processes and directory have fixed
// names, and each run removes the leftovers of a killed one.
import { createServer } from "node:net";

/**
 * Takes the lock `name`, or rejects if another process holds it. The lock is an abstract socket
 * (unix(7)), so it leaves no file and ends with the process.
 */
export function holdAlone(name: string): Promise<void> {
  return new Promise((resolve, reject) => {
    const socket = createServer((one) => one.destroy());
    socket.once("error", (error: { code?: string }) => {
      const isHeld = error.code === "EADDRINUSE";
      const next = `wait for its end, or end it (\`ss -xlp | grep ${name}\` shows its pid)`;
      reject(isHeld ? new Error(`another benchmark runs on this machine: ${next}`) : error);
    });
    socket.listen(`\0${name}`, () => resolve());
  });
}
