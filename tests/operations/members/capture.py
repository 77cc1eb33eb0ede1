"""A program that captures every packet of its network namespace until its input ends, and then prints what it saw as JSON.

    python capture.py OWN_ADDRESS WORD...

`words` counts the packets that hold each WORD, and `dropped` those that the kernel could not deliver. `ports` lists the TCP ports
to which data was sent: "clients" for packets from OWN_ADDRESS, and "machines" for those that were only forwarded.
"""

from __future__ import annotations

import json
import select
import socket
import struct
import sys

ALL_PROTOCOLS = 3  # ETH_P_ALL
SO_RCVBUFFORCE = 33
SOL_PACKET = 263
PACKET_STATISTICS = 6
BUFFER_BYTES = 256 << 20  # holds all traffic of a step, in case this process gets no CPU meanwhile
IPV4 = 0x0800


def data_port(packet: bytes) -> int:
    """Return the destination port of an IPv4 packet that holds TCP data, and otherwise 0."""
    if packet[9] != socket.IPPROTO_TCP:
        return 0
    tcp = 4 * (packet[0] & 15)
    has_data = len(packet) > tcp + 4 * (packet[tcp + 12] >> 4)
    return int.from_bytes(packet[tcp + 2 : tcp + 4]) if has_data else 0


def main(own_address: str, *words: str) -> None:
    sniffer = socket.socket(socket.AF_PACKET, socket.SOCK_DGRAM, socket.htons(ALL_PROTOCOLS))
    sniffer.setsockopt(socket.SOL_SOCKET, SO_RCVBUFFORCE, BUFFER_BYTES)
    own = socket.inet_aton(own_address)
    counts = dict.fromkeys(words, 0)
    ports: dict[str, set[int]] = {"clients": set(), "machines": set()}
    print("{}", flush=True)
    while sniffer in select.select([sniffer, sys.stdin], [], [])[0]:
        packet, (_, protocol, *_) = sniffer.recvfrom(1 << 17)
        for word in words:
            counts[word] += word.encode() in packet
        if protocol == IPV4 and packet[16:20] != own:
            ports["clients" if packet[12:16] == own else "machines"].add(data_port(packet))
    _, dropped = struct.unpack("II", sniffer.getsockopt(SOL_PACKET, PACKET_STATISTICS, 8))
    print(json.dumps({"words": counts, "dropped": dropped, "ports": {name: sorted(each) for name, each in ports.items()}}))


if __name__ == "__main__":
    main(*sys.argv[1:])
