// Why an agent has failed or refused a call (docs/reference/status.md#reasons). Edge reports count
// these facts, so that the config server need not infer a cause from a status.

export interface CallFault {
  /** A word of Envoy's response code details, or the cause of a decision. */
  readonly reason: string;
  /** The policy, route, cluster or address that the reason refers to. */
  readonly subject?: string | undefined;
  /** Why a dial failed: an errno or a MeshRefusal. */
  readonly error?: string | undefined;
}

/** These texts appear in sentences for operators, so the patterns leave no way to inject another. */
export const FAULT_WORD = /^\w{1,48}$/;
export const FAULT_SUBJECT = /^[\w.:/|,*[\]-]{1,256}$/;
export const FAULTS_PER_EDGE_MAX = 6;

/** The client's agent has received the reply of the destination's agent, which knows the reason. */
export const PEER_FAULT: CallFault = { reason: "destination_agent" };

/** A decision with the cause `connection` has its reason as the first word of `by`. */
export function faultOfDenial({ cause, by }: { cause: string; by: string }): CallFault {
  if (cause !== "connection") return { reason: cause, subject: by.replaceAll(", ", ",") };
  const [reason = cause, subject] = by.split(" ");
  return { reason, subject };
}
