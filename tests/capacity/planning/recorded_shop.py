"""The API of examples/shop, recorded second by second on a busy machine: it starts, idles, and gets 20 orders a second."""

CORES = (0.368, 0.453, 0.3, 0.105, 0.002, 0.005, 0.241, 0.254, 0.25, 0.251, 0.245, 0.267, 0.25, 0.246)
REPLICAS = (0, 0, 0, 2, 2, 2, 2, 2, 2, 2, 2, 2, 2, 2)
ANSWERED = (0, 0, 0, 0, 0, 0, 19, 20, 20, 19, 18, 22, 21, 17)  # as the customers counted them
