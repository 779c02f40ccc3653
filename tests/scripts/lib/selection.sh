# shellcheck shell=bash
# shellcheck disable=SC2034 # read by tests/run.sh
# Which command runs which tests. An entry matches every test whose name contains it.
# CI runs every test that is neither ignored nor in an EXTENDED list.

# The interop tests of the default run. They need only one 4.9.7 cluster and the 4.9.7 client.
readonly MAIN_PATHS=(
    boundary_values:: crash:: delay_properties:: deleted_topics:: leftover_properties:: levels:: message_fidelity::
    new_topics:: recall::lookup recall::timer_del rejections:: relative_delay:: request_reply:: without_proxy::
    order::sends_with order::sharding_key transactions::message_reused java_4_9_7
)

# The interop tests that --rest runs with the timeouts of a release build.
readonly REAL_TIMEOUTS=(
    delay_properties::every_delay_property
    named_messages::recipes_work_with_java_4_9_7
    recall::timer_del
    transactions::commit_keeps_the_due_time_with_java_4_9_7
)

# The combination tests that --rest runs alone. A handback must end within `--journal-wait`, which
# the slowdown does not multiply, and the last release allows at most 2.5 s.
readonly IDLE_COMBINATION=(directed::upgrade::)

# The tests of the suite that the default run leaves to --rest, which runs them one at a time.
# The second must fill the gate before the gate sets its first requests aside.
readonly SLOW_SUITE=(bench:: the_requests_for_a_name_keep_their_order_at_the_gate)

# The combination tests that load the machine or start a JVM or a browser. The others mostly wait.
readonly HEAVY_COMBINATION=(seeded:: random:: stock:: released:: console:: during_load:: journal::scale:: cut_over::)

readonly EXTENDED_UNIT=(
    # More seeds and crash points for what other tests cover.
    far_crash::no_crash_on_a_disk_that_is_often_full
    far_crash::no_crash_during_a_
    fault_sweep::
    backlog::a_dead_broker_does_not_use_up_memory
    blocked_background::history
    blocked_background::indexer
    blocked_background::listing_cancels
    blocked_background::slot_compaction
    blocked_background::split
    handback::a_crash_after_a_reschedule_restores_no_message_of_the_same_entry
    simulation::a_slave_that_is_promoted_before
    simulation::random_faults_during_startup
    long_stop::the_pair_recovers_unaided_in_any_order
    simulation::a_group_stays_safe_through_each_transition
    handback::a_crash_at_any_time
    the_copies_of_an_interrupted_load_outlast
    simulation::a_change_reaches_a_send
    simulation::restarts_during_an_outage
    simulation::seeds_that_have_found_faults
    # They test the simulation's own checks.
    simulation::a_cancelled_message_that_returns_is_detected
    simulation::a_freeze_needs
    simulation::a_lease_that_outlasts_a_freeze_is_detected
    simulation::a_lost_message_is_detected
    simulation::a_lookup_that_misses_an_unloaded_message_is_detected
    simulation::a_repeated_freeze_needs
    simulation::a_takeover_before_the_end_of_the_lease_is_detected
    simulation::ignoring_the_offset_of_an_append_is_detected
)

readonly EXTENDED_SUITE=(
    a_request_that_reaches_its_limit
    bench::all_scenarios
    bench::optional_scenarios
    bench::the_cancel_scenario
    bench::the_names_scenario
    bench::the_overload_scenario_sends_the_other_loads
    damage::no_damaged_file
    damage::no_damaged_journal_state
    damage::remedies::a_remedy_for_a_state_file
    # CI sweeps the faults of the other state files.
    state_faults::a_handoff_at_its_
    state_faults::a_journal_that_is_resumed
    state_faults::a_new_peer
    # Large numbers of messages.
    a_cancel_of_several_steps_saves_every_message
    a_recall_works_however_many_completed_messages
    only_pending_messages_of_a_much_used_key_count
    page_size::a_resumed_handoff
)

readonly EXTENDED_INTEROP=(
    # The same feature with another client, broker or certificate.
    _with_other_clients
    acl::permissions::
    acl::whitelists::
    batches::auto_batching_client
    bursts::batching_preserves_messages_from_java_4_3_0
    bursts::batching_preserves_messages_from_java_5_3_3
    bursts::batching_preserves_messages_on_broker
    every_version::
    legacy_tls::
    recipes_work_with_java_4_3_0
    recipes_work_with_java_5_3_3
    tls::tls_works_from_stock_clients
    consumption::find_shows_the_dead_letter
    # They wait for the intervals of stock brokers and clients.
    disconnects::master_crash
    failover::dledger
    idle_connections::
    migrate::
    named_messages::watchdog::
    several_proxies::client_leaves
    # They run Maven.
    spring_example::it_works
    # Shorter tests cover these features.
    client_features::spring_2_2_and_python
    consumption::find_shows_each_group
    identity::a_broker_may_respell
    series::series_outlast_a_takeover
    acl::recall_requires
    acl::send_that_would_fail
    console::
    mqadmin::messages::
    named_messages::takeover::
    order::sync_sends_with_level_and_selector
    retry_delays::takeover::
    several_proxies::rolling_restart
)

readonly EXTENDED_COMBINATION=(
    # Directed tests and the simulation cover these features.
    journal::seeded::random_outages
    names_keep_their_promises_on_a_pair
    names_keep_their_promises_with_one_journal
    pair::seeded::
    random::store_faults
    # CI runs the table's other sections.
    command_table::journal_and_peer_requests_do
    command_table::overrides_do
    command_table::reschedules_and_lookups_do
    command_table::sends_and_transfers_do
    # The interop tests have these brokers, and a takeover.
    journal::stock::
    stock::broker_4_9_7
    # Directed tests cover the wait for a backfill, and upgrades.
    readiness::an_upgraded_standby
    # They combine several events, each of which has a shorter test in the same module.
    availability::a_standby_claims_at_once_during_the_backfill
    takeover::series_go_on_at_the_standby_without_a_reserve
    broken_brokers::a_restart_during_an_outage_affects_only
    broken_brokers::an_outage_during_a_takeover_affects_only
    evacuation::bulk_cancel_during_an_evacuation
    expired_queue::a_pair_recovers_unaided_after_a_stop_during
    lost_broker::a_drop_does_not_hide_the_successor
    lost_broker::a_former_owner_does_not_deliver
    peers::an_evacuation_to_a_proxy_that_is_not_a_peer_outlasts
    roster::a_journal_with_two_owners_is_retired_at_each
    roster::a_retire_sees_that_the_other_owner
    standbys::two_standbys_cover_a_group
    # It compares the rules with two Java libraries; unit tests have each rule.
    dialects::a_rule_has_the_times_on_which
    # Large backlogs.
    during_load::a_paused_load
    during_load::an_evacuation
    during_load::counts_lists_and_exports
    fills_the_body
    import_does_not_restore_cancelled_messages_after_compaction
    handback::a_forced_redirect
    # Details of the console.
    console::conditions::dead_broker
    console::conditions::full_disk
    console::display::charts_have_axes
    console::display::every_column
    console::display::keys_are
    console::display::language
    console::faults::a_broker_that_is_down
    console::faults::a_form_and_the_token
    console::faults::a_parked_message
    console::faults::a_peer_that_is_down
    console::messages::a_reschedule_in_the_repeated_hour
    console::messages::peer_that_is_down
    console::overrides::overrides_name
    console::overrides::parked_messages
    console::refresh::a_click_is_ignored
    console::refresh::back_closes
    console::remedies::a_paused_series
    console::remedies::a_quota_is_changed
    console::reverse_proxy::console_works_under_a_path_without_tokens
)
