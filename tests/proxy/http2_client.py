"""A client of HTTP/2 for the rig. h2 checks everything that the proxy sends, and checks nothing that the client sends."""

from collections import defaultdict
from dataclasses import dataclass, field

from h2 import events
from h2.config import H2Configuration
from h2.connection import H2Connection
from hyperframe.frame import Frame, GoAwayFrame

from tests.proxy.test_memory import listen_with_tls


@dataclass
class Reply:
    fields: dict = field(default_factory=dict)
    interim: list = field(default_factory=list)
    body: bytes = b""
    is_complete: bool = False
    reset: int | None = None

    @property
    def status(self):
        return int(self.fields[":status"])


def fields_of(method="GET", path="/", *more):
    return [(":method", method), (":scheme", "https"), (":authority", "shop"), (":path", path), *more]


class Http2Client:
    """It reads only while a test waits for something. The streams in `stalled` get no further window."""

    def __init__(self, peer):
        self.peer = peer
        unchecked = {"validate_outbound_headers": False, "normalize_outbound_headers": False}
        self.h2 = H2Connection(H2Configuration(header_encoding="latin-1", **unchecked))
        self.replies = defaultdict(Reply)
        self.stalled = set()
        self.goaways = []
        self._pongs = 0
        self.h2.initiate_connection()
        self.h2.increment_flow_control_window(1 << 30)
        self.flush()

    def flush(self):
        self.peer.send(self.h2.data_to_send())

    def request(self, fields=None, *, ends=True):
        stream = self.h2.get_next_available_stream_id()
        self.h2.send_headers(stream, fields or fields_of(), end_stream=ends)
        self.flush()
        return stream

    async def upload(self, stream, body, *, ends=True):
        while body:
            await self.until(lambda: self.h2.local_flow_control_window(stream))
            size = min(self.h2.local_flow_control_window(stream), 16384)
            self.h2.send_data(stream, body[:size])
            body = body[size:]
            self.flush()
        if ends:
            self.h2.end_stream(stream)
            self.flush()

    async def reply(self, stream):
        reply = self.replies[stream]
        await self.until(lambda: reply.is_complete or reply.reset is not None)
        return reply

    async def ping(self):
        """Return when the proxy has processed everything that was sent before."""
        before = self._pongs
        self.h2.ping(bytes(8))
        self.flush()
        await self.until(lambda: self._pongs > before)

    async def last_goaway(self):
        """Discard all frames up to the next GOAWAY, and return that."""
        while not isinstance(frame := (await self._read_frame())[0], GoAwayFrame):
            pass
        return frame

    async def until(self, condition):
        while not condition():
            frame, data = await self._read_frame()
            if isinstance(frame, GoAwayFrame):  # h2 would refuse the responses that follow it
                self.goaways.append(frame)
                continue
            for event in self.h2.receive_data(data):
                self._record(event)
            self.flush()

    async def _read_frame(self):
        header = await self.peer.reader.readexactly(9)
        frame, size = Frame.parse_frame_header(memoryview(header))
        frame.parse_body(memoryview(body := await self.peer.reader.readexactly(size)))
        return frame, header + body

    def _record(self, event):
        match event:
            case events.ResponseReceived():
                self.replies[event.stream_id].fields = dict(event.headers)
            case events.InformationalResponseReceived():
                self.replies[event.stream_id].interim.append(dict(event.headers))
            case events.DataReceived():
                self.replies[event.stream_id].body += event.data
                if event.stream_id not in self.stalled:
                    self.h2.acknowledge_received_data(event.flow_controlled_length, event.stream_id)
            case events.StreamEnded():
                self.replies[event.stream_id].is_complete = True
            case events.StreamReset():
                self.replies[event.stream_id].reset = event.error_code
            case events.PingAckReceived():
                self._pongs += 1


async def connect(rig, folder):
    options = await listen_with_tls(rig, folder)
    options["ssl"].set_alpn_protocols(["http/1.1", "h2"])
    return Http2Client(await rig.client(**options))
