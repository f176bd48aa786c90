// Entry point of the dashboard: a login, then a live view of the mesh. It loads resources only from
// its own server.
import { Frame } from "./frame.ts";
import { loginForm } from "./login.ts";
import { finishLogin, isForCli, pasteCard, takeCallbackUrl } from "./provider-login.ts";
import { type Session, session } from "./ui/server.ts";

function start(): void {
  const root = document.getElementById("page");
  if (root === null) throw new Error("the page has no root");
  const enter = (found: Session): void => {
    const frame = new Frame(found, leave);
    root.replaceChildren(frame.element);
    frame.route();
  };
  const leave = (reason?: string): void => root.replaceChildren(loginForm(enter, reason));
  const callbackUrl = takeCallbackUrl();
  if (callbackUrl !== undefined && isForCli(callbackUrl)) {
    root.replaceChildren(pasteCard(callbackUrl));
    return;
  }
  (callbackUrl === undefined ? session() : finishLogin(callbackUrl)).then(
    (found) => (typeof found === "object" ? enter(found) : leave(found)),
    () => leave("The server is not responding."),
  );
}

start();
