// Classifies the records of a version by their author and text. The class names their log (see
// AUDIT_LOGS), unless a namespace writer made the change. Status records have no class.

export const AUDIT_CLASSES = ["operators", "access", "hosts", "scaling"] as const;
export type AuditClass = (typeof AUDIT_CLASSES)[number];

/**
 * The first words of the audit lines that code reads back. They are a stored format: a change makes
 * existing records unrecognizable.
 */
export const AUDIT_PREFIX = {
  joinHost: "join host ",
  removeHost: "remove host ",
  restoreRevocation: "restore the revocation of ",
  discover: "discover ",
  forget: "forget ",
  logIn: "log in ",
  logOut: "log out",
  tap: "tap ",
  read: "read ",
  portForward: "port-forward ",
} as const;
/** The words that follow the host's name in an audit line. Also a stored format. */
export const AUDIT_INFIX = { group: " to group ", cameBack: " came back " } as const;

/**
 * Operator names have no slash. The exception is `server/root`: root on the server's own machine.
 */
const MACHINE = /^(?:host\/|server\/(?!root$))/;
/** The server advances Rollouts under a name that an operator could also have. */
const ROLLOUT_AUTHOR = "rollout";
const RETURN = new RegExp(`^host \\S+${AUDIT_INFIX.cameBack}`);

/** The author and the audit lines of one version. */
interface AuditedChange {
  readonly user: string;
  readonly actions: readonly string[];
}

/** Undefined: the version has only status records, or no records. */
export function auditClassOf({ user, actions }: AuditedChange): AuditClass | undefined {
  const found = new Set(actions.map((line) => classOfLine(user, line)));
  return AUDIT_CLASSES.find((one) => found.has(one));
}

/**
 * The author alone does not decide. A join's author is the token's creator, and the Consul source
 * has a name that an operator could also have.
 */
function classOfLine(user: string, line: string): AuditClass | undefined {
  const { joinHost, removeHost, discover, forget, logIn, logOut, tap, read } = AUDIT_PREFIX;
  const startsWith = (...prefixes: string[]) => prefixes.some((one) => line.startsWith(one));
  if (startsWith(joinHost)) return line.includes(AUDIT_INFIX.group) ? "scaling" : "hosts";
  if (startsWith(AUDIT_PREFIX.restoreRevocation)) return "hosts";
  if (MACHINE.test(user)) {
    if (startsWith(removeHost)) return "scaling";
    return RETURN.test(line) ? "hosts" : undefined;
  }
  if (startsWith(discover, forget) || (user === ROLLOUT_AUTHOR && startsWith("Rollout ")))
    return undefined;
  return startsWith(logIn, logOut, tap, read, AUDIT_PREFIX.portForward) ? "access" : "operators";
}

/** True if no operator made the change or the request. */
export const isRoutine = (auditClass: AuditClass | undefined): boolean =>
  auditClass !== "operators" && auditClass !== "access";
