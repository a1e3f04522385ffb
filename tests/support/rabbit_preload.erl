% Runs before RabbitMQ 3 boots. That loads these 900 modules one by one, and searches 90 folders for each.
% Loading them at once takes a third of the time.
Apps = [
    rabbit, rabbit_common, rabbitmq_prelaunch, ra, osiris, mnesia, cuttlefish, ranch, syslog, systemd, jsx, observer_cli,
    kernel, stdlib, compiler, inets, ssl, public_key, xmerl, sasl, os_mon, syntax_tools, tools
].
Files = [File || App <- Apps, Folder <- [code:lib_dir(App)], is_list(Folder), File <- filelib:wildcard(Folder ++ "/ebin/*.beam")].
code:atomic_load([
    {Module, File, element(2, file:read_file(File))}
 || File <- Files,
    Module <- [list_to_atom(filename:basename(File, ".beam"))],
    not erlang:module_loaded(Module),
    not lists:member(Module, [rabbit_feature_flags, pubkey_os_cacerts])  % an on_load function makes the call fail
]).
