// The agent's client for `meshctl containers`, which systemd starts when the agent connects. If the
// helper dies, the connection closes, so no stale name survives it.
import type { ContainersLine } from "#agent/contracts/hosts/containers-line.ts";
import { readLines } from "#agent/os/files/lines.ts";

const LINE_MAX = 2 * 1_048_576;

export interface ContainerEvents {
  onReport(report: ContainersLine): void;
  /** Last event. `code` is the connect error, or undefined if the helper closed the connection. */
  onEnd(code: string | undefined): void;
}

export function watchContainers(path: string, events: ContainerEvents): { close(): void } {
  const { connect } = process.getBuiltinModule("node:net"); // loaded lazily, to keep it out of startup
  const socket = connect({ path });
  let code: string | undefined;
  readLines(socket, LINE_MAX, (line) => events.onReport(JSON.parse(line) as ContainersLine));
  socket.on("error", (error: NodeJS.ErrnoException) => {
    code = error.code;
    socket.destroy();
  });
  socket.once("close", () => events.onEnd(code));
  return {
    close: () => {
      socket.removeAllListeners("close");
      socket.destroy();
    },
  };
}
