"""Public bug reports of other systems about TLS, users, membership and restores, each with the tests that replay it on Loggos."""

import re
from pathlib import Path

TESTS = Path(__file__).parents[1]
TLS = "security/test_tls.py::"
CERTIFICATES = "security/test_certificates.py::"
MEMBERS = "node/membership/test_changes.py::"
ZNODES = "coordination/test_authorization.py::"
BACKUP = "backups/test_end_to_end.py::"

REPLAYED_BY = {
    "k3s #1621: certificates are renewed only by a restart": [
        CERTIFICATES + "test_a_running_node_renews_its_certificate_long_before_it_expires",
        TLS + "test_a_certificate_is_renewed_without_a_restart_and_nodes_ignore_its_dates",
    ],
    "moby #42660: a node that was switched off for months has an expired certificate": [
        CERTIFICATES + "test_a_node_that_was_switched_off_for_months_starts_with_a_valid_certificate",
    ],
    "rke2 #5651, etcd #15917: a node does not survive a change of its address": [
        MEMBERS + "test_a_node_survives_a_new_address",
        CERTIFICATES + "test_a_node_at_another_address_is_accepted_by_nodes_and_clients",
    ],
    "etcd #11555: trusted CAs are not reloaded, so two cannot overlap": [
        CERTIFICATES + "test_a_running_node_accepts_a_ca_that_is_added",
        TLS + "test_two_cas_overlap_and_the_old_one_can_be_dropped",
        "security/test_securing.py::test_the_ca_is_rotated_on_three_nodes",
    ],
    "Consul CVE-2021-37219: a client's credential opens a port for nodes": [
        "security/test_admin_api.py::test_every_port_refuses_plain_text_and_all_but_the_client_ports_need_a_certificate",
        CERTIFICATES + "test_a_certificate_of_the_operators_ca_opens_no_port_for_nodes",
    ],
    "Consul CVE-2018-19653: nodes send plain text although TLS is configured": [
        TLS + "test_the_traffic_between_nodes_holds_no_plain_text",
        "operations/members/test_machines.py::test_a_cluster_is_founded_repaired_grown_shrunk_and_restored_under_load",
    ],
    "ZooKeeper CVE-2024-23944: watch events are not authorized": [ZNODES + "test_watch_events_are_authorized_as_they_fire"],
    "etcd GHSA-rfx7-8w68-q57q: nested operations are not checked": [ZNODES + "test_one_forbidden_part_fails_a_whole_multi"],
    "Kafka CVE-2018-17196: transactional writes are not checked": [
        "streams/kafka/test_authorization.py::test_nobody_writes_into_the_transaction_of_an_id_without_the_right_to_it",
    ],
    "etcd #13883: a permission cache outlives an installed snapshot": [
        "security/test_simulated.py::test_a_snapshot_from_the_leader_closes_the_connections_with_outdated_rights",
        ZNODES + "test_restoring_a_snapshot_of_the_users_leaves_no_old_rights",
    ],
    "etcd #11651: authorization makes replicas diverge": [ZNODES + "test_replicas_agree_although_they_know_different_grants"],
    "etcd #5840: a storm of sign-ins delays heartbeats": [
        TLS + "test_a_storm_of_handshakes_is_spread_over_many_loop_iterations",
        "coordination/test_sign_in.py::test_a_storm_of_sign_ins_delays_no_heartbeat",
    ],
    "Kafka CVE-2024-56128, librdkafka #4895: SCRAM's nonce is not checked, or the check rejects old clients": [
        "streams/kafka/test_sasl.py::test_scram_checks_the_nonce_but_admits_librdkafka_before_2_6_1",
    ],
    "Kafka KIP-368: a deleted user keeps its open connections": [
        "streams/kafka/test_sasl.py::test_a_user_loses_its_connections_when_it_or_its_secret_is_removed",
        "coordination/test_sign_in.py::test_a_removed_user_loses_its_connection_and_cannot_keep_its_locks",
        "interop/files/test_secured.py::test_a_connection_signs_in_once_and_a_download_ends_with_its_user",
    ],
    "etcd #6420, CockroachDB #27444: a mistyped join or removal costs the quorum": [
        MEMBERS + "test_no_mistyped_join_or_removal_costs_the_quorum",
    ],
    "CockroachDB #69245: a removed node that returns does not stop and say why": [
        MEMBERS + "test_a_removed_node_that_returns_stops_and_its_successor_does_not",
    ],
    "etcd #21610: a joining node takes a snapshot that does not list it for its removal": [
        "security/test_simulated.py::test_a_joining_node_survives_a_snapshot_in_which_its_id_is_removed",
    ],
    "etcd #16028: a restore reuses revisions": [
        BACKUP + "test_a_restore_onto_one_node_has_everything_and_reuses_no_lock_token",
        BACKUP + "test_a_second_restore_onto_three_nodes_replicates_and_reuses_no_id_of_the_first",
    ],
    "Nomad #23665: a restore needs a key that the backup lacks": [
        BACKUP + "test_a_secured_cluster_keeps_its_users_and_gets_another_ca",
    ],
    "k3s #6152: a CA that was created under a wrong clock is never valid": [
        CERTIFICATES + "test_a_ca_that_was_created_under_a_wrong_clock_works_once_the_clock_is_right",
    ],
    "etcd #9400: handshakes fail once the certificate's files are deleted": [
        CERTIFICATES + "test_a_node_serves_and_renews_although_its_files_are_gone",
    ],
    "etcd #9541: a client that connects by IP address gets the certificate from before a reload": [
        TLS + "test_an_operators_certificate_serves_clients_and_is_reloaded",
    ],
    "CockroachDB #71588: a CA file without a final newline spoils the bundle": [
        CERTIFICATES + "test_the_operators_ca_is_read_as_editors_save_it",
    ],
    "etcd #12966: a grant seems to restrict an administrator": [
        "security/test_admin_api.py::test_a_grant_for_an_administrator_is_reported_as_having_no_effect",
    ],
}


def test_every_named_test_exists():
    for failure, tests in REPLAYED_BY.items():
        for test in tests:
            path, name = test.split("::")
            assert re.search(rf"def {name}\(", (TESTS / path).read_text()), f"{failure}: {test} is missing"
