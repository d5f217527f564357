//! Writes a source's rows into the staging directory, reads them back and compares them.

use super::kine::Kine;
use super::source::SourceReader;
use super::space::Space;
use super::survey::Survey;
use super::{Summary, etcd};
use crate::backup::{Backup, Imported, Progress, Staging, import, new_cluster};
use crate::config::Config;
use crate::error::Fault;
use crate::mvcc::RowFields;
use crate::server::offline::{CheckpointBuilder, InitialState, LoadedCheckpoint};
use crate::wal::Identity;

/// The directories that a migration fills.
pub(super) struct Target<'a> {
    pub config: &'a Config,
    pub staging: &'a Staging,
    pub space: &'a Space,
    pub progress: Progress<'a>,
}

/// A checkpoint that has been found equal to the source's survey.
struct Converted {
    survey: Survey,
    checkpoint: LoadedCheckpoint,
    /// One sentence for each part of the source that was not carried over.
    warnings: Vec<String>,
}

impl Target<'_> {
    /// Writes the checkpoint and the WAL, if they fit. Returns the checkpoint as it was read back.
    pub fn fill(&self, source: &mut SourceReader) -> Result<(Summary, LoadedCheckpoint), Fault> {
        let Converted { survey, checkpoint, warnings } = match source {
            SourceReader::Etcd(etcd) => self.convert_etcd(etcd)?,
            SourceReader::Snapshot(backup) => self.convert_snapshot(backup)?,
            SourceReader::Kine(kine) => self.convert_kine(kine)?,
        };
        let mut summary = source.summary(&survey);
        summary.notes.extend(warnings);
        Ok((summary, checkpoint))
    }

    fn convert_etcd(&self, etcd: &etcd::EtcdMember) -> Result<Converted, Fault> {
        let survey = etcd.survey(self.progress)?;
        self.space.check(etcd.summary(&survey).store_bytes, None)?;
        let dirs = self.staging.dirs();
        let (staged, warnings) = etcd.stage(&survey, &dirs.db, &dirs.wal, 0, self.progress)?;
        Ok(Converted { survey, checkpoint: staged.install()?, warnings })
    }

    fn convert_snapshot(&self, backup: &Backup) -> Result<Converted, Fault> {
        let survey = Survey::of_etcd(&backup.database, self.progress)?;
        self.check_space(&survey)?;
        let (identity, members) = new_cluster(self.config)?;
        let mut builder = self.create(survey.footprint.bytes())?;
        let progress = |_, done, total| (self.progress)("Converting", done, total);
        let Imported { state, warnings } =
            import(&backup.database, members, &mut builder, &progress)?;
        let checkpoint = self.install(builder, state, identity, &survey)?;
        Ok(Converted { survey, checkpoint, warnings })
    }

    fn convert_kine(&self, kine: &mut Kine) -> Result<Converted, Fault> {
        // The import takes the survey, so only a file that may be too large is read beforehand.
        if !self.space.fits(kine.estimated_bytes()) {
            self.check_space(&kine.survey(self.progress)?)?;
        }
        let (identity, members) = new_cluster(self.config)?;
        // This sizes the map, which must also hold tiny rows that exceed the estimate.
        let mut builder = self.create(kine.estimated_bytes().saturating_mul(2))?;
        let (survey, state) = kine.import(members, &mut builder, self.progress)?;
        self.check_space(&survey)?;
        let checkpoint = self.install(builder, state, identity, &survey)?;
        kine.check_unchanged()?;
        Ok(Converted { survey, checkpoint, warnings: Vec::new() })
    }

    fn check_space(&self, survey: &Survey) -> Result<(), Fault> {
        self.space.check(survey.footprint.bytes(), survey.current_bytes)
    }

    fn create(&self, expected_bytes: u64) -> Result<CheckpointBuilder, Fault> {
        CheckpointBuilder::create(&self.staging.dirs().db, expected_bytes, false)
    }

    fn install(
        &self,
        builder: CheckpointBuilder,
        state: InitialState,
        identity: Identity,
        survey: &Survey,
    ) -> Result<LoadedCheckpoint, Fault> {
        let mut comparison = survey.compare(self.progress);
        let compare = &mut |revision, row: &RowFields<'_>| comparison.add(revision, row);
        let checkpoint = builder.install(state, identity, &self.staging.wal, compare)?;
        comparison.finish(&checkpoint).map(|()| checkpoint)
    }
}
