import type { Remote } from "#test/support/hosts/remote.ts";

/**
 * Sends text on the named persistent connection, opened on first use. Returns the reply, an error
 * message, or "silence" after 3 s. `from` is the local port.
 */
export const talk = (
  remote: Remote,
  to: { readonly host: string; readonly port: number; readonly from?: number },
  connection: string,
  text: string,
): Promise<string> =>
  remote.run(
    (kit, { from: localPort, ...target }, name, word) =>
      new Promise<string>((resolve) => {
        const socket =
          kit.sockets.get(name) ?? kit.connect({ ...target, ...(localPort && { localPort }) });
        kit.sockets.set(name, socket);
        const over = (reply: string): void => {
          clearTimeout(timer);
          socket.removeAllListeners("data");
          resolve(reply);
        };
        const timer = setTimeout(() => over("silence"), 3_000);
        socket.once("error", (error) => over(error.message));
        socket.on("data", (bytes) => over(bytes.toString()));
        socket.write(word);
      }),
    to,
    connection,
    text,
  );
