// The interface of a probe that gets the verdict of the host's own firewall on a client's first
// packet (agent/os/host/firewall-probe.ts).

export interface ClientPath {
  readonly from: string;
  /** An address of this host. */
  readonly address: string;
  readonly port: number;
  readonly isUdp?: boolean | undefined;
  /** A container's published port, which the rules for forwarded packets protect too. */
  readonly isForwarded?: boolean | undefined;
  /** The client's own packets have passed the input rules. */
  readonly isDirect?: boolean | undefined;
}

export interface FirewallProbe {
  /** If it is `isExpected` to pass, this blocks for a moment, in case another CPU delivers it. */
  send(isExpected?: boolean): void;
  /** Normally true right after send(). A firewall that blocks the packet gives no sign. */
  hasPassed(): boolean;
  close(): void;
}

export interface HostFirewall {
  probe(path: ClientPath): FirewallProbe;
  /** False while the guard lacks the probes' rules, so that none can pass. */
  canProbe(): boolean;
}
