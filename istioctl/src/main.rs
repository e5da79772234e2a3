//! Program `istioctl`.

mod cli;
mod client;
mod commands;
mod connect;
mod demo;
mod documents;
mod install;
mod kubernetes;
mod output;

use std::process::ExitCode;

use clap::{CommandFactory, Parser};

use cli::{Cli, Command, Internal, Programs};

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    let internal = std::env::args_os().nth(1).is_some_and(|first| first == "internal");
    let result = if internal {
        run_program(Programs::parse_from(std::env::args_os().skip(1)).program)
    } else {
        run(Cli::parse())
    };
    result.unwrap_or_else(|error| {
        output::write_stderr(&format!("error: {}", output::error_with_causes(&error)));
        ExitCode::FAILURE
    })
}

/// Runs another program of the mesh, which creates its own runtime.
fn run_program(program: Internal) -> anyhow::Result<ExitCode> {
    match program {
        Internal::Istiod(istiod) => Ok(istiod::cli::main(istiod)),
        Internal::Agent(agent) => Ok(agent::cli::main(*agent)),
        Internal::Documents { folder } => documents::write(&folder).map(|()| ExitCode::SUCCESS),
        Internal::Service(service) => {
            runtime()?.block_on(demo::app::run(&service)).map(|()| ExitCode::SUCCESS)
        }
    }
}

fn runtime() -> std::io::Result<tokio::runtime::Runtime> {
    tokio::runtime::Builder::new_multi_thread().enable_all().build()
}

#[expect(clippy::wildcard_enum_match_arm, reason = "all other commands call the control plane")]
fn run(cli: Cli) -> anyhow::Result<ExitCode> {
    let command = match cli.command {
        Command::Completion { shell } => {
            let mut script = Vec::new();
            clap_complete::generate(shell, &mut Cli::command(), "istioctl", &mut script);
            output::write_stdout(&String::from_utf8_lossy(&script))?;
            return Ok(ExitCode::SUCCESS);
        }
        Command::Validate(files) => return commands::config::validate(&files),
        Command::Restore(args) => return commands::backup::restore(&args),
        other => other,
    };
    let server = cli.server;
    let output = cli.output;
    runtime()?.block_on(async move {
        match command {
            Command::Demo(args) => demo::run(&args).await,
            Command::KubeInject(args) => commands::kube_inject::run(&args, &server.kubeconfig, output).await,
            Command::Installation(command) => install::run(&server, output, command).await,
            other => commands::run(&connect::client(&server).await?, output, other).await,
        }
    })
}
