"""One client connection. It parses requests, batches writes for the log and answers reads, all in the order of the requests.

- Write requests are copied verbatim from the input, and consecutive ones that arrive in one event loop iteration become one log
  command. No object is created per frame.
- A read is answered at once, unless earlier writes or queued reads of this session are outstanding. Then it waits for exactly
  those. A write after a queued read starts a new command, so that the read is answered between the two.
- A write after an unfinished sync or getAllChildrenNumber stays in the input buffer until that has finished.
- Output is queued in the order in which the client must see it, and is sent with one write per iteration.
- Frame sizes, unanswered requests, queued reads and unread output are all bounded, and so is their sum over all clients of the
  node. Malformed input closes only the connection that sent it.

The behaviour follows NIOServerCnxn.java and CommitProcessor.java of Apache ZooKeeper 3.9.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import cast

from loggos.base.ids import Index, SessionId
from loggos.base.limits import (
    CLIENT_EARLY_BYTES_MAX,
    CLIENT_OUTPUT_COUNT_BYTES,
    CLIENT_OUTPUT_PAUSE_BYTES,
    CLIENT_PIPELINE_BYTES_MAX,
    CLIENT_PIPELINE_MAX,
    CLIENT_WAITING_READS_MAX,
    JUTE_FRAME_BYTES_MAX,
    REQUESTS_PER_COMMAND_MAX,
)
from loggos.coordination.acl import Identities
from loggos.coordination.commands import Attached, encode_single_request
from loggos.coordination.zookeeper import codec, reads, requests
from loggos.coordination.zookeeper.close_events import BAD_FRAME, DISCONNECTED, NO_EVENT, REFUSED, log_close
from loggos.coordination.zookeeper.codec import BATCHED_WRITES, INT32, REQUEST_HEAD, WRITE_OPS
from loggos.coordination.zookeeper.connection_stats import ConnectionStats
from loggos.coordination.zookeeper.handshake import NO_NONCE, Handshake
from loggos.coordination.zookeeper.input import BLOCKED, BUDGET, LOG_FULL, OUTPUT, PIPELINE, InputBuffer
from loggos.coordination.zookeeper.interfaces import ATTACHING, CLOSED, CONNECTING, ENDING, LIVE, ConnectionManager
from loggos.coordination.zookeeper.output import OutputQueue
from loggos.coordination.zookeeper.requests import QueuedRead
from loggos.coordination.zookeeper.write_batching import BATCH_BYTES_MAX, WriteBatcher


class ZooKeeperConnection(asyncio.Protocol):
    """The asyncio protocol that serves one ZooKeeper client: it parses requests, answers reads and proposes writes to the log."""

    __slots__ = (
        "_has_writes", "_pending_bytes", "_reply_overrides", "_waiting", "address", "last_answered", "batcher",
        "close_reason", "counters", "established_ms", "generation", "handshake", "heartbeat_pending", "input", "output", "port",
        "sequence", "server", "service", "session", "state", "stats", "syncs", "timeout_ms", "final_identities",
    )  # fmt: skip
    checks_writes = False  # whether each write goes through `_handle_request`, where a subclass checks the client's rights
    local_identities: Identities | None = None
    has_read_grant: Callable[[bytes], bool] | None = None

    def __init__(self, server: ConnectionManager) -> None:
        self.server = server
        self.service = server.service
        self.counters = server.service.counters
        self.state = CONNECTING
        self.address, self.port, self.established_ms = "", 0, 0
        self.session = SessionId(0)
        self.generation = self.timeout_ms = 0
        self.heartbeat_pending = False
        self.close_reason = ""
        self.final_identities: Identities = ()
        self.input = InputBuffer()
        self.output = OutputQueue(self.counters)
        self.batcher = WriteBatcher()
        self.stats = ConnectionStats(self.service.clock, self.counters)
        self.handshake: Handshake | None = Handshake(self)
        self._has_writes = False  # the service will call `flush_writes`
        self._pending_bytes = 0  # the size of all unanswered requests
        self.sequence = 0  # the sequence number of the last write taken from the input
        self.last_answered = 0  # the sequence number of the last write whose reply is queued
        self._reply_overrides: dict[int, bytes] = {}  # by sequence: what to send instead of the reply to a generated write
        self._waiting: list[QueuedRead] = []  # reads that wait for earlier writes
        self.syncs = 0  # unfinished syncs and subtree counts, which later writes wait for

    # --- the transport -----------------------------------------------------------------------------------------------------

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self.input.transport = self.output.transport = cast(asyncio.Transport, transport)
        peer = transport.get_extra_info("peername")
        if isinstance(peer, tuple) and len(peer) >= 2:
            self.address, self.port = str(peer[0]), int(peer[1])
        self.established_ms = self.service.clock.wall_ms()
        self.output.transport.set_write_buffer_limits(high=CLIENT_OUTPUT_COUNT_BYTES)
        if not self.server.admit(self):
            self.close("too many connections", event=REFUSED)

    def connection_lost(self, exc: Exception | None) -> None:
        if self.state in (LIVE, ENDING):
            self.flush_writes()  # its last writes, perhaps a closeSession, are still proposed if there is a leader
        self.release("the client disconnected", NO_EVENT)
        self.server.remove(self)

    def pause_writing(self) -> None:
        if self.output.update_backlog():
            self.close("the client does not read its replies", abort=True)
            return
        if self.output.is_congested:
            self.input.pause(OUTPUT)
        self.service.budget.update(self)

    def resume_writing(self) -> None:
        self.output.clear_backlog()
        self.service.budget.update(self)
        self.unblock()
        self._resume(OUTPUT)
        if self._waiting and self.state < CLOSED:
            self._drain()
            self.flush()

    # --- the session -------------------------------------------------------------------------------------------------------

    def attached(self, result: Attached) -> None:
        """Answer the client's connect request, once the log has opened or resumed its session, or refused to."""
        handshake, self.handshake = self.handshake, None
        assert handshake is not None, "a connection is attached once"
        handshake.attached(result)

    def start_session(self, reply: bytes) -> None:
        """Send the connect reply, and process the requests that arrived during the handshake."""
        self.state = LIVE
        self.queue(reply)
        self._record_heartbeat()
        self.unblock()

    def end_session(self, reply: bytes) -> None:
        """Propose a closeSession to the replicated log. Once it is applied, send `reply` and close the connection.

        The client has not asked for it, so its locks count as lost, not as released.
        """
        self.state = ENDING
        self._add_writes(codec.encode_request(0, codec.OP_CLOSE_SESSION, codec.INT32.pack(codec.FORCED_CLOSE)), 1)
        self._reply_overrides[self.sequence] = reply

    def _record_heartbeat(self) -> None:
        """Record a session heartbeat. Any byte from the client counts as one."""
        if not self.heartbeat_pending and self.state == LIVE:
            self.service.session_tracker.record_heartbeat(self)

    # --- input -------------------------------------------------------------------------------------------------------------

    def data_received(self, data: bytes) -> None:
        self.counters.bytes_received += len(data)
        buffer = self.input
        if buffer.held or buffer.is_blocked:
            if buffer.append(data):
                self.service.budget.update(self)
                self._record_heartbeat()
                if self.state == ATTACHING and len(buffer.held) > CLIENT_EARLY_BYTES_MAX:
                    buffer.pause(BLOCKED)
                return
            data = self._release_held()
        if self.state == LIVE:
            if not self.heartbeat_pending:
                self._record_heartbeat()
            if self.sequence != self.last_answered or len(data) < 12 or not self._handle_single_request(data):
                self._parse_requests(data)
        elif self.state < LIVE:
            self._handle_handshake(data)

    def _handle_handshake(self, data: bytes) -> None:
        assert self.handshake is not None
        taken = self.handshake.receive(data)
        if self.state == LIVE:  # the log answered synchronously
            self._parse_requests(data[taken:])
        elif self.state < LIVE:
            self._buffer_partial(data, taken)
            # Keep reading while blocked, so that a client that has disconnected is noticed before it is attached.
            self.input.is_blocked = self.state == ATTACHING or self.output.is_congested

    def _buffer_partial(self, data: bytes, at: int) -> None:
        """Buffer `data` from offset `at` on, count it against the memory budget, and start the timeout for the request's rest."""
        if at < len(data):
            self.input.store(data, at)
            self.server.frame_started(self)
            self.service.budget.update(self)

    def _release_held(self) -> bytes:
        data = self.input.release()
        self.server.frame_finished(self)
        self.service.budget.update(self)
        return data

    def _block(self) -> None:
        """Apply backpressure: stop reading and processing this client's requests until `unblock` is called."""
        self.input.is_blocked = True
        self.input.pause(BLOCKED)

    def unblock(self) -> None:
        """Resume after backpressure: process the buffered requests, and read from the socket again unless one must still wait."""
        if not self.input.is_blocked or self.state == ATTACHING or self.state > LIVE:
            return
        self.input.is_blocked = False
        if self.input.held:
            (self._parse_requests if self.state == LIVE else self._handle_handshake)(self._release_held())
        if not self.input.is_blocked:
            self._resume(BLOCKED)

    def _resume(self, reason: int) -> None:
        if self.input.resume(reason):
            self.server.reading_resumed(self)

    def reject_input(self, reason: str) -> None:
        """Close the connection because of a malformed frame."""
        self.counters.bad_frames += 1
        self.close(reason, event=BAD_FRAME)

    # --- requests --------------------------------------------------------------------------------------------------------

    def _parse_requests(self, data: bytes) -> None:
        """Process every complete request in `data`. For speed, consecutive writes are not decoded, but copied as one slice."""
        head, accepted_writes = REQUEST_HEAD.unpack_from, () if self.checks_writes else self.service.accepted_writes
        size = len(data)
        at = batch_at = count = 0
        opcode = xid = 0
        while size - at >= 12:
            length, xid, opcode = head(data, at)
            after = at + 4 + length
            if not 8 <= length <= JUTE_FRAME_BYTES_MAX:
                self.reject_input(f"invalid request length: {length} bytes")
                return
            if after > size:
                break
            if opcode in accepted_writes and not self.syncs:
                if count and (after - batch_at > BATCH_BYTES_MAX or count >= REQUESTS_PER_COMMAND_MAX):
                    self._add_writes(data[batch_at:at], count)
                    batch_at, count = at, 0
                count += 1
                at = after
                continue
            if count:
                self._add_writes(data[batch_at:at], count)
                count = 0
            if not self._handle_request(opcode, xid, data[at:after]):
                batch_at = at
                break
            at = batch_at = after
        if count:
            self._add_writes(data[batch_at:at], count)
        self.stats.last_opcode, self.stats.last_xid = opcode, xid
        self._finish_parsing(data, at)

    def _handle_single_request(self, data: bytes) -> bool:
        """Handle the common case of a client that does not pipeline: exactly one request, with nothing outstanding.

        A read is answered and a write is proposed immediately. Returns False, without any effect, in every other case.
        """
        length, xid, opcode = REQUEST_HEAD.unpack_from(data)
        if length != len(data) - 4 or self._waiting or length > JUTE_FRAME_BYTES_MAX:
            return False
        stats, output = self.stats, self.output
        if opcode in reads.SINGLE_NODE_READS and not output.frames and not output.has_backlog:
            stats.record_immediate_read(opcode, xid)
            output.send_now(requests.answer(self, opcode, xid, data))
            return True
        if opcode not in self.service.accepted_writes:
            return False
        assert not self.batcher.count and not self.batcher.sealed, "no write is outstanding"
        stats.last_opcode, stats.last_xid = opcode, xid
        stats.record_writes(1)
        self.sequence += 1
        command = encode_single_request(self.session, self.generation, self.sequence, data)
        now_s = self.service.clock.monotonic()
        self._pending_bytes += len(command)
        self.batcher.in_flight.append((self.sequence, len(command), now_s))
        if not self.service.propose(command):
            self.batcher.in_flight.pop()
            self.batcher.sealed.append((command, self.sequence, now_s))
            self._schedule_flush_writes()
        return True

    def _finish_parsing(self, data: bytes, at: int) -> None:
        """Buffer the unparsed `data[at:]`, pause reading if too many requests are unanswered, and send the queued replies."""
        if self.state == LIVE:
            left = len(data) - at
            if left:
                if 4 <= left < 12 and not 8 <= INT32.unpack_from(data, at)[0] <= JUTE_FRAME_BYTES_MAX:
                    self.reject_input("invalid request length")
                    return
                self._buffer_partial(data, at)
            if self._waiting:
                self.service.budget.update(self)
            if self.sequence - self.last_answered > CLIENT_PIPELINE_MAX or self._pending_bytes > CLIENT_PIPELINE_BYTES_MAX:
                self.input.pause(PIPELINE)
        if self.output.frames:
            self.flush()

    def _handle_request(self, opcode: int, xid: int, frame: bytes) -> bool:
        """Handle one request that does not simply join a batch of writes, such as a read. Return whether parsing may continue."""
        if opcode in WRITE_OPS and (opcode not in BATCHED_WRITES or opcode in self.service.accepted_writes):
            if self.syncs:
                self._block()
                return False
            return self._handle_special_write(opcode, xid, frame)
        if self.output.is_congested or len(self._waiting) >= CLIENT_WAITING_READS_MAX:
            self._block()
            return False
        self.stats.record_request(opcode)
        if opcode == codec.OP_SYNC:
            self._sync(xid, frame)
        elif opcode == codec.OP_GET_ALL_CHILDREN_NUMBER:
            self._queue_read(opcode, xid, frame)
            self.syncs += 1
            self._drain()
        elif self.sequence != self.last_answered or self._waiting:
            self._queue_read(opcode, xid, frame)
        else:
            self.stats.record_zero_latency()
            self._answer(opcode, xid, frame)
        return self.state == LIVE

    def _answer(self, opcode: int, xid: int, frame: bytes) -> None:
        """Answer a read and queue the reply. Large output is sent at once, so that a client that does not read is noticed."""
        reply = requests.answer(self, opcode, xid, frame)
        self.output.add(reply)
        if self.output.size_bytes > CLIENT_OUTPUT_PAUSE_BYTES:
            self.flush()

    def _queue_read(self, opcode: int, xid: int, frame: bytes, *, done: bool = True) -> QueuedRead:
        """Queue a read to be answered after this client's earlier writes and before its later ones. Return its queue entry."""
        if self.batcher.count:
            self._seal()
        waiting = QueuedRead(self.sequence, opcode, xid, frame, self.service.clock.monotonic(), done)
        self._waiting.append(waiting)
        self._pending_bytes += len(frame)
        return waiting

    def _drain(self) -> None:
        """Answer the queued reads whose earlier writes have been applied."""
        waiting = self._waiting
        while waiting and waiting[0].after <= self.last_answered and waiting[0].done:
            if self.output.is_congested and self.state == LIVE:
                return  # each reply may have megabytes, so wait until the client has read
            first = waiting[0]
            if first.opcode == codec.OP_GET_ALL_CHILDREN_NUMBER and first.reply is None:
                self._start_count(first)
                continue
            waiting.pop(0)
            self._pending_bytes -= len(first.frame)
            self.stats.record_latency(first.arrived_s, 1)
            if first.failed:
                self.queue(requests.sync_failed(self, first.xid, first.frame))
            elif first.reply is not None:
                self.syncs -= 1
                self.queue(first.reply)
            else:
                self._answer(first.opcode, first.xid, first.frame)
            if self.state >= CLOSED:
                return
            if not waiting:
                self.service.budget.update(self)
        if self.input.is_blocked:
            self.unblock()

    def _start_count(self, waiting: QueuedRead) -> None:
        """Start counting a znode's descendants for the queued getAllChildrenNumber request `waiting`, to fill in its reply."""

        def on_counted(reply: bytes) -> None:
            waiting.reply, waiting.done = reply, True
            self._drain()
            self.flush()

        waiting.reply = requests.answer_count(self, waiting.xid, waiting.frame, on_counted, lambda: self.state < CLOSED)
        waiting.done = waiting.reply is not None

    def _sync(self, xid: int, frame: bytes) -> None:
        waiting = self._queue_read(codec.OP_SYNC, xid, frame, done=False)
        self.syncs += 1

        def on_barrier(index: Index | None) -> None:
            waiting.done, waiting.failed = True, index is None
            self.syncs -= 1
            if self.state < CLOSED:
                self._drain()
                self.flush()

        self.service.sync(on_barrier)

    # --- writes ----------------------------------------------------------------------------------------------------------

    def _handle_special_write(self, opcode: int, xid: int, frame: bytes) -> bool:
        """Handle a closeSession, or verify an auth request and propose its result. Return whether parsing may continue."""
        if opcode == codec.OP_CLOSE_SESSION:
            if (session := self.service.machine.sessions.get(self.session)) is not None:
                self.final_identities = session.identities
            self._add_writes(frame, 1)
            self.state = ENDING
            return False
        self.counters.requests["auths"] += 1
        identities = requests.proven_ids(frame, self.address, self.service.options.super_digest)
        if not identities:
            self.stats.received += 1
            if self.outstanding:
                self._queue_read(opcode, xid, frame)
                self.state = ENDING
            else:
                self._answer(opcode, xid, frame)
            return False
        self._add_identities(xid, identities)
        return True

    def _add_identities(self, xid: int, identities: list[tuple[bytes, bytes]]) -> None:
        """Propose to add the (scheme, id) pairs that one auth request has proven to the session. The client gets one reply."""
        for number, identity in enumerate(identities):
            self._add_writes(codec.encode_auth(xid, *identity), 1)
            if number:
                self._reply_overrides[self.sequence] = b""

    def _add_writes(self, chunk: bytes, count: int) -> None:
        """Add the `count` write requests in `chunk` to the batch that is proposed at the end of this event loop iteration."""
        if not self.batcher.fits(chunk, count):
            self._seal()
        self.batcher.add(chunk, count)
        self.sequence += count
        self.stats.record_writes(count)
        self._schedule_flush_writes()

    def _schedule_flush_writes(self) -> None:
        """Arrange for this client's collected writes to be proposed at the end of this event loop iteration."""
        if not self._has_writes:
            self._has_writes = True
            self.service.schedule_flush_writes(self)

    def _seal(self) -> None:
        """Encode this client's buffered write requests as one command, and queue that for the replicated log."""
        self._pending_bytes += self.batcher.seal(self.session, self.generation, self.sequence, self.service.clock.monotonic())

    def flush_writes(self) -> bool:
        self._has_writes = False
        if self.state >= CLOSED:
            return True
        if self.batcher.count:
            self._seal()
        if not self.batcher.propose_sealed(self.service.propose):
            self.input.pause(LOG_FULL)
            self.service.budget.update(self)
            return False
        if self.input.paused & LOG_FULL:
            self._resume(LOG_FULL)
            self.service.budget.update(self)
        return True

    def has_writes_in_flight(self) -> bool:
        return bool(self.batcher.in_flight) or self.state == ATTACHING

    def queue_replies(self, replies: list[bytes], from_position: int, to_position: int) -> None:
        if self._reply_overrides:
            self._queue_overridden_replies(replies, from_position, to_position)
        elif to_position - from_position == len(replies):
            self.output.frames.extend(replies)
        else:
            self.output.frames.extend(replies[from_position:to_position])
        self.last_answered += to_position - from_position
        self.service.unflushed[self] = None

    def _queue_overridden_replies(self, replies: list[bytes], from_position: int, to_position: int) -> None:
        for position in range(from_position, to_position):
            reply = self._reply_overrides.pop(self.last_answered + 1 + position - from_position, replies[position])
            if reply:
                self.output.frames.append(reply)

    def queue_single_reply(self, reply: bytes) -> None:
        if self._reply_overrides:
            self._queue_overridden_replies([reply], 0, 1)
        else:
            self.output.frames.append(reply)
        self.last_answered += 1
        self.service.unflushed[self] = None
        self.batch_applied(1)

    def batch_applied(self, count: int) -> None:
        last, size, when_s = self.batcher.in_flight.popleft()
        assert last == self.last_answered, (last, self.last_answered)
        self._pending_bytes -= size
        self.stats.record_latency(when_s, count)
        if self._waiting:
            self._drain()
        elif self.input.is_blocked:
            self.unblock()
        if self.input.paused & PIPELINE and self._is_half_answered():
            self._resume(PIPELINE)

    def _is_half_answered(self) -> bool:
        unanswered = self.sequence - self.last_answered
        return unanswered <= CLIENT_PIPELINE_MAX // 2 and self._pending_bytes <= CLIENT_PIPELINE_BYTES_MAX // 2

    # --- the memory budget ------------------------------------------------------------------------------------------------------

    def held_bytes(self) -> int:
        waiting = sum([len(request.frame) for request in self._waiting]) if self._waiting else 0
        return waiting + self.batcher.held_bytes() + len(self.input.held) + self.output.unread_bytes()

    def set_throttled(self, on: bool) -> None:
        if on:
            self.input.pause(BUDGET)
        else:
            self._resume(BUDGET)

    def evict(self, reason: str) -> None:
        self.output.clear_backlog()  # the unread output no longer counts against the budget
        if self.state == CLOSED:
            self.output.transport.abort()
        else:
            self.close(reason, abort=True)

    # --- output ------------------------------------------------------------------------------------------------------------

    def notify(self, event: int, path: bytes, index: int) -> None:
        """Queue a watch event. `index` is the zxid of the change, or -1 if the client missed it while disconnected."""
        if self.state in (LIVE, ENDING):
            self.counters.events_sent += 1
            self.queue_event(codec.encode_event(event, path, index))

    def queue_event(self, frame: bytes) -> None:
        """Queue a watch event behind all replies so far, so that it follows the reply to the read that set the watch."""
        self.queue(frame)

    def queue(self, frame: bytes) -> None:
        """Queue an encoded reply or watch event for the client. It is sent at the latest after the next batch of log commands."""
        self.output.add(frame)
        self.service.unflushed[self] = None

    def flush(self) -> None:
        """Send the replies and watch events that are queued for this client, with one write to the socket."""
        output = self.output
        if output.frames and self.state != CLOSED:
            was_unread = output.has_backlog
            output.send()
            if was_unread:
                self.pause_writing()

    # --- closing ----------------------------------------------------------------------------------------------------------------

    def finish(self) -> None:
        self.close("the session ended", event=NO_EVENT)

    def close_after_flush(self, reason: str, event: str = DISCONNECTED) -> None:
        """Accept no more requests. In the next event loop iteration, send the queued output, close, and log `event`."""
        if self.state < CLOSED:
            self.state = ENDING
            self.server.loop_soon(lambda: self.close(reason, event=event))

    def close(self, reason: str, *, abort: bool = False, event: str = DISCONNECTED) -> None:
        """Send the queued output and close the connection. With `abort`, drop the output instead."""
        if self.state == CLOSED:
            return
        if not abort:
            self.flush()
        if self.state == CLOSED:
            return
        self.release(reason, event)
        if abort:
            self.output.transport.abort()
        else:
            self.output.transport.close()
            self.server.linger(self)

    def release(self, reason: str, event: str) -> None:
        """Mark the connection closed, drop its buffers, requests and watches, and log `event`. The caller closes the socket."""
        if self.state == CLOSED:
            return
        self.state = CLOSED
        self.close_reason = reason
        self.counters.connections_closed += 1
        log_close(event, self.address, self.port, self.session, reason)
        self.output.frames.clear()
        self.input.held.clear()
        self.server.frame_finished(self)
        self._waiting.clear()
        self.batcher.drop()
        handshake, self.handshake = self.handshake, None
        self.service.forget(self, handshake.nonce if handshake is not None else NO_NONCE)
        self.service.budget.update(self)

    @property
    def outstanding(self) -> int:
        """The number of requests that were accepted and not answered yet."""
        return self.sequence - self.last_answered + len(self._waiting)
