"""Runs inside a guest, and executes the scripts that arrive on its second serial port.

Each line is one JSON value. A request is a script. The response is each line of its output, and then its exit code. The first
response, 0, reports the boot.
"""

import json
import os
import subprocess
import tty


def main():
    port = os.open("/dev/ttyS1", os.O_RDWR | os.O_NOCTTY)
    tty.setraw(port)
    with open(port, "w", buffering=1) as responses, open(port, closefd=False) as requests:
        print(0, file=responses)
        for request in requests:
            command = ["bash", "-e", "-c", json.loads(request)]
            with subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, errors="replace") as script:
                for line in script.stdout:
                    print(json.dumps(line), file=responses)
            print(script.returncode, file=responses)


if __name__ == "__main__":
    main()
