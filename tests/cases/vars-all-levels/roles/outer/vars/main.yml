role_wins: role
block_wins: role
task_wins: role
included_wins: role
fact_wins: role
role_param_wins: role
include_param_wins: role
extra_wins: role
