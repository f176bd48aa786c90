// Reads lines of text from a socket.
import type { Socket } from "node:net";

/**
 * Calls `onLine` for each line, without the line feed. A line longer than `max` characters closes
 * the connection.
 */
export function readLines(socket: Socket, max: number, onLine: (line: string) => void): void {
  let rest = "";
  socket.setEncoding("utf8");
  socket.on("data", (text: string) => {
    const lines = (rest + text).split("\n");
    rest = lines.pop() ?? "";
    for (const line of lines) onLine(line);
    if (rest.length > max) socket.destroy();
  });
}
