// The sessions that carry one outbound flow to its endpoint's agent. A flow moves to the next session
// when keys are renewed or an agent is upgraded, and its datagrams wait here while none is ready.

import { assert } from "#agent/base/assert.ts";
import type { Timer } from "#agent/base/clock.ts";
import type { QueuedDatagram } from "#agent/base/net/datagrams.ts";
import type { OutboundSession, SessionUser } from "#agent/proxy/udp/session/outbound-session.ts";
import { memoryOf, type UdpContext } from "./udp-context.ts";

export class FlowSessions {
  /** It may still be dialling. */
  current: OutboundSession | undefined;
  /** The previous session, usable while the next one is dialled. */
  #before: OutboundSession | undefined;
  /** True from the end of a session until the next one has been asked to reopen the flow. */
  #isResuming = false;
  #resumeTimer: Timer | undefined;
  readonly #queue: QueuedDatagram[] = [];
  readonly #udp: UdpContext;
  readonly #flow: SessionUser;

  constructor(udp: UdpContext, flow: SessionUser) {
    this.#udp = udp;
    this.#flow = flow;
  }

  get queued(): readonly QueuedDatagram[] {
    return this.#queue;
  }

  /** The previous session's keys are used until the new ones are ready, unless they are exhausted. */
  get stillGood(): OutboundSession | undefined {
    return this.#before?.sendsWhileRetired === true ? this.#before : undefined;
  }

  join(next: OutboundSession | undefined): void {
    if (next === this.current) return;
    const { id } = this.#flow;
    if (this.current !== undefined) {
      this.#before?.users.delete(id);
      this.#before = this.current;
    }
    this.current = next;
    next?.users.set(id, this.#flow);
    if (this.#isResuming) next?.reopens.add(id);
  }

  /** A full queue drops its oldest datagram, and a full session the new one. */
  enqueue(datagram: QueuedDatagram): void {
    const session = this.current;
    assert(session !== undefined, "a datagram waits for a session");
    const { bounds, drops } = this.#udp;
    const oldest = this.#queue.length >= bounds.queueMax ? this.#queue.shift() : undefined;
    if (oldest !== undefined) {
      session.queuedBytes -= memoryOf(oldest.bytes);
      drops.add("queue_full", 1);
    }
    if (session.queuedBytes + memoryOf(datagram.bytes) > bounds.queueBytesMax) {
      drops.add("queue_full", 1);
      return;
    }
    this.#queue.push(datagram);
    session.queuedBytes += memoryOf(datagram.bytes);
  }

  /** Call it when the current session is ready. Returns the datagrams that waited. */
  onReady(): QueuedDatagram[] {
    this.#isResuming = false;
    return this.takeQueue();
  }

  takeQueue(): QueuedDatagram[] {
    const queued = this.#queue.splice(0);
    if (this.current !== undefined)
      for (const { bytes } of queued) this.current.queuedBytes -= memoryOf(bytes);
    return queued;
  }

  /** Returns true if the previous session had ended. */
  forgetEndedBefore(): boolean {
    if (this.#before?.state !== "over") return false;
    this.#before = undefined;
    return true;
  }

  /** Forgets the current session, which has ended. Returns true if the peer may know the flow. */
  forgetCurrent(): boolean {
    assert(this.current?.state === "over", "a flow forgets only a session that has ended");
    const isResumable = this.current.id !== undefined || this.#isResuming;
    this.current = undefined;
    return isResumable;
  }

  resumeAfter(delayMs: number, resume: () => void): void {
    this.#isResuming = true;
    this.#resumeTimer?.cancel();
    this.#resumeTimer = this.#udp.proxy.deps.wheel.after(delayMs, () => {
      this.#resumeTimer = undefined;
      resume();
    });
  }

  /** Joins a session, and asks its peer to reopen the flow. */
  reopenOn(session: OutboundSession | undefined): void {
    this.join(session);
    this.#isResuming = session?.state !== "ready";
    session?.reopens.add(this.#flow.id);
  }

  /** Discards the queue. Returns the sessions on which replies may still arrive. */
  leave(): OutboundSession[] {
    this.#isResuming = false;
    this.#resumeTimer?.cancel();
    this.#resumeTimer = undefined;
    this.takeQueue();
    this.current?.reopens.delete(this.#flow.id);
    const left = [this.current, this.#before].filter((session) => session !== undefined);
    for (const { users } of left) users.delete(this.#flow.id);
    this.current = this.#before = undefined;
    return left;
  }
}
