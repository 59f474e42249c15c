# Completion for holdfast-lock in fish.

# Behind "--" stands the command that runs under the lock.
function __holdfast_lock_command
    contains -- -- (commandline --tokenize --cut-at-cursor)
end

complete --command holdfast-lock --no-files --condition 'not __holdfast_lock_command'
complete --command holdfast-lock --condition __holdfast_lock_command --arguments '(__fish_complete_subcommand)'
function __holdfast_lock_option
    complete --command holdfast-lock --condition 'not __holdfast_lock_command' $argv
end
__holdfast_lock_option --long-option nodes --require-parameter --description 'URLs of the servers, separated by commas'
__holdfast_lock_option --long-option cluster --description 'The servers are members of one Raft cluster'
__holdfast_lock_option --long-option classic --description 'Take the key with SET NX PX on Holdfast too'
__holdfast_lock_option --long-option best-effort --description 'Accept a lock that the servers can drop while it is held'
__holdfast_lock_option --long-option ttl --require-parameter --description 'How long the lock stays if this program dies'
__holdfast_lock_option --long-option wait --require-parameter --description 'How long to wait for the lock; 0 tries once'
__holdfast_lock_option --long-option at-least --require-parameter --description 'Leave the lock taken until this long after its grant'
__holdfast_lock_option --long-option grace --require-parameter --description 'Time from SIGTERM to SIGKILL when the lock cannot be renewed'
__holdfast_lock_option --long-option no-wait-for-children --description 'Release the lock when the command itself ends'
__holdfast_lock_option --long-option node-timeout --require-parameter --description 'Time limit for the answer of one server'
__holdfast_lock_option --long-option shared --description 'Hold the lock together with other readers'
__holdfast_lock_option --long-option permits --require-parameter --description 'Let up to this many owners hold the lock'
__holdfast_lock_option --long-option require-token --description 'Fail if the lock would have no fencing token'
__holdfast_lock_option --long-option tls --description 'Use TLS for redis:// URLs too'
__holdfast_lock_option --long-option cacert --require-parameter --force-files --description 'Trust the authorities in this PEM file'
__holdfast_lock_option --long-option cacertdir --require-parameter --force-files --description 'Trust the authorities in the PEM files of this directory'
__holdfast_lock_option --long-option cert --require-parameter --force-files --description 'The certificate of the client'
__holdfast_lock_option --long-option key --require-parameter --force-files --description 'The private key of that certificate'
__holdfast_lock_option --long-option sni --require-parameter --description 'The name to send and to expect in certificates'
__holdfast_lock_option --long-option insecure --description 'Accept any certificate'
__holdfast_lock_option --short-option v --long-option verbose --description 'Print the fencing token'
__holdfast_lock_option --short-option V --long-option version --description 'Print the version'
__holdfast_lock_option --short-option h --long-option help --description 'Print the options'
functions --erase __holdfast_lock_option
