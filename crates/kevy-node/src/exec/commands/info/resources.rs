//! `INFO memory` and `INFO cpu`.

use super::{Total, lines, section, zeros};
use crate::base::fitting_maxmemory;
use crate::exec::commands::memory::{Counted, index_bytes};
use crate::shard::Shard;
use kevy_engine::compression::Totals;
use std::time::Duration;

/// Redis's memory fields that are always 0 in kevy. The rehashing overhead is among them, as kevy's tables grow without a second copy.
const UNUSED_MEMORY: &str = "allocator_muzzy allocator_rss_bytes rss_overhead_bytes \
    mem_cluster_links mem_overhead_db_hashtable_rehashing";

/// `INFO memory`: the estimated size of the data, client buffers, startup memory, and the resident size from the operating system.
pub(super) fn memory(shard: &Shard, total: &Total) -> String {
    let counted = Counted::of(shard, total);
    let Counted {
        dataset,
        lua,
        scripts,
        functions,
        used,
        peak,
        ..
    } = counted;
    let process = &shard.env.config().process;
    let (startup, resident) = (process.startup_bytes, process.resident_bytes());
    let server = &shard.env.settings().server;
    let plain = |bytes: u64| bytes.to_string();
    let scripting = shard.scripts.scripting_report();
    let used_fields = [
        ("used_memory", plain(used)),
        ("used_memory_human", human(used)),
        ("used_memory_rss", plain(resident)),
        ("used_memory_rss_human", human(resident)),
        ("used_memory_peak", plain(peak)),
        ("used_memory_peak_human", human(peak)),
        ("used_memory_peak_perc", percent(used, peak)),
        ("used_memory_overhead", plain(used - dataset)),
        ("used_memory_startup", plain(startup)),
        ("used_memory_dataset", plain(dataset)),
        ("used_memory_dataset_perc", percent(dataset, used - startup)),
        ("allocator_allocated", plain(used)),
        ("allocator_active", plain(resident)),
        ("allocator_resident", plain(resident)),
        ("total_system_memory", plain(process.machine_bytes)),
        ("total_system_memory_human", human(process.machine_bytes)),
        ("used_memory_lua", plain(lua)),
        ("used_memory_vm_eval", plain(lua)),
        ("used_memory_lua_human", human(lua)),
        ("used_memory_scripts_eval", plain(scripts)),
        ("number_of_cached_scripts", plain(scripting.scripts as u64)),
        ("number_of_functions", plain(scripting.functions as u64)),
        ("number_of_libraries", plain(scripting.libraries as u64)),
        ("used_memory_vm_functions", plain(0)),
        ("used_memory_vm_total", plain(lua)),
        ("used_memory_vm_total_human", human(lua)),
        ("used_memory_functions", plain(functions)),
        ("used_memory_scripts", plain(scripts + functions)),
        ("used_memory_scripts_human", human(scripts + functions)),
        ("maxmemory", plain(server.maxmemory)),
        ("maxmemory_human", human(server.maxmemory)),
    ];
    section("Memory", &used_fields) + &memory_details(shard, total, &counted, resident)
}

fn memory_details(shard: &Shard, total: &Total, counted: &Counted, resident: u64) -> String {
    let (used, plain) = (counted.used, |bytes: u64| bytes.to_string());
    let policy = shard.env.settings().server.maxmemory_policy;
    let deadlines = index_bytes(total).values().map(|(_, bytes)| bytes).sum();
    let is_compacting = total.sum(|s| s.stats.compaction.is_running.into()) > 0;
    let container = shard.env.container_bytes();
    let lazy_free = shard.stores.lazy_free();
    let other_fields = [
        ("maxmemory_policy", policy.name().to_owned()),
        ("container_memory_limit", plain(container.unwrap_or(0))),
        (
            "container_maxmemory",
            plain(container.map_or(0, |bytes| fitting_maxmemory(bytes, shard.shards()))),
        ),
        // The allocator's pages are not measured separately, so all resident but unused memory counts as its fragmentation.
        ("allocator_frag_ratio", ratio(resident, used)),
        ("allocator_frag_bytes", plain(resident.saturating_sub(used))),
        ("allocator_rss_ratio", ratio(1, 1)),
        ("rss_overhead_ratio", ratio(1, 1)),
        ("mem_fragmentation_ratio", ratio(resident, used)),
        (
            "mem_fragmentation_bytes",
            plain(resident.saturating_sub(used)),
        ),
        ("mem_not_counted_for_evict", plain(counted.uncounted)),
        ("mem_replication_backlog", plain(counted.replication)),
        ("mem_total_replication_buffers", plain(counted.replication)),
        ("mem_clients_slaves", plain(0)),
        ("mem_clients_normal", plain(counted.clients)),
        ("mem_tracking_table", plain(counted.tracking)),
        ("mem_deadline_index", plain(deadlines)),
        ("mem_aof_buffer", plain(0)),
        ("mem_allocator", "mimalloc".to_owned()),
        ("active_defrag_running", plain(is_compacting.into())),
        ("lazyfree_pending_objects", plain(lazy_free.pending())),
        ("lazyfreed_objects", plain(lazy_free.freed())),
    ];
    lines(&other_fields) + &compression(shard) + &zeros(UNUSED_MEMORY)
}

fn compression(shard: &Shard) -> String {
    let report = shard.stores.dictionaries().report();
    let Totals {
        values,
        plain_bytes,
        stored_bytes,
    } = report.totals;
    let fields = [
        ("compressed_values", values),
        ("compressed_bytes", stored_bytes),
        (
            "compression_saved_bytes",
            plain_bytes.saturating_sub(stored_bytes),
        ),
        ("compression_running", report.is_running.into()),
        ("compression_dictionaries", report.dictionaries as u64),
        ("compression_trainings", report.trainings),
        ("compression_expansions", report.expansions),
        ("compression_cpu_usec", report.time.as_micros() as u64),
    ];
    lines(&fields.map(|(name, number)| (name, number.to_string())))
}

fn human(bytes: u64) -> String {
    const UNITS: [(u64, &str); 4] = [
        (1 << 40, "T"),
        (1 << 30, "G"),
        (1 << 20, "M"),
        (1 << 10, "K"),
    ];
    match UNITS.iter().find(|(size, _)| bytes >= *size) {
        Some((size, unit)) => format!("{:.2}{unit}", bytes as f64 / *size as f64),
        None => format!("{bytes}B"),
    }
}

fn percent(part: u64, whole: u64) -> String {
    format!("{:.2}%", part as f64 * 100.0 / whole.max(1) as f64)
}

fn ratio(one: u64, other: u64) -> String {
    format!("{:.2}", one as f64 / other.max(1) as f64)
}

/// The figures are the whole process's: there are no child processes, and all shards do the work of Redis's main thread.
pub(super) fn cpu(shard: &Shard, _: &Total) -> String {
    let [user, system] = shard.env.config().process.cpu_time();
    let seconds = |time: Duration| format!("{}.{:06}", time.as_secs(), time.subsec_micros());
    section(
        "CPU",
        &[
            ("used_cpu_sys", seconds(system)),
            ("used_cpu_user", seconds(user)),
            ("used_cpu_sys_children", seconds(Duration::ZERO)),
            ("used_cpu_user_children", seconds(Duration::ZERO)),
            ("used_cpu_sys_main_thread", seconds(system)),
            ("used_cpu_user_main_thread", seconds(user)),
        ],
    )
}
