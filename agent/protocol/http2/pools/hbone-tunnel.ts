// The behaviour that incoming and outgoing HBONE tunnels share.
import type { CloseReason } from "#agent/base/net/net.ts";
import { REFUSED_UPGRADE } from "#agent/protocol/http1/parse-error.ts";
import { VirtualConnection } from "#agent/protocol/http2/virtual-connection.ts";

export abstract class HboneTunnel extends VirtualConnection {
  /**
   * Envoy resets a tunnel as soon as its app has closed, and a pod may exit right after its last
   * byte. A slow reader must still get all bytes before END_STREAM (RFC 9113 8.1). A blocked
   * writer gets the reset, because its bytes are lost and it may never read.
   */
  override died(reason: CloseReason): void {
    if (this.receiving === "done" && !this.isWaiting) this.streamId = 0;
    super.died(reason);
  }

  /** The peer's PING tests only this hop. Without a reply, ztunnel ends all its tunnels. */
  override checkFarEnd(onAlive: () => void): void {
    onAlive();
  }

  /** A tunnel carries no heads, and no data before it opens. */
  protected override takeHead(): number {
    return REFUSED_UPGRADE;
  }

  protected override settle(): void {
    if (this.sending === "done" && this.receiving === "done" && this.streamId !== 0) this.finish();
  }
}
