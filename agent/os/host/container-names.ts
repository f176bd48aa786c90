// The agent's end of `meshctl containers`, which systemd starts when the agent connects. Its death ends the connection, so that no name outlives it.
import type { ContainersLine } from "../../base/net/containers-line.ts";
import { readLines } from "../files/lines.ts";

const LINE_MAX = 2 * 1_048_576;

export interface ContainerEvents {
  onReport(report: ContainersLine): void;
  /** Last event. `code`: why it could not connect; undefined: the other end ended. */
  onEnd(code: string | undefined): void;
}

export function watchContainers(path: string, events: ContainerEvents): { close(): void } {
  const { connect } = process.getBuiltinModule("node:net"); // not before traffic flows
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
